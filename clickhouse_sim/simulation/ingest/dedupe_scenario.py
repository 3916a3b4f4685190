"""Simulates the identity gateway with retries, lost replies and crashes between claim and effect.

Producers send events, some repeatedly, to a monitor. The monitor retries each event on its current route over a lossy
network and replays buffered events. A gateway decides, passes an accepted event to ordering after a delay (the
effect), and responds after another delay. Until healing, gateways are killed, clocks jump, claims fail and routes
change.
"""

from __future__ import annotations

import asyncio
import json
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from clickhouse_sim.ingest.gateway import (
    DedupeGateway,
    DedupeIdentityLedgerCapacityError,
    DedupeIdentityLedgerError,
    DedupeIdentityLedgerStats,
    Fate,
    MonitorRoute,
    Routed,
    deliver,
)
from clickhouse_sim.simulation.harness.recording import Recording
from clickhouse_sim.simulation.harness.report import Course
from clickhouse_sim.simulation.harness.workload import Client, Result
from clickhouse_sim.simulation.ingest.client import DEADLINE_SECONDS, IngestClient, Process
from clickhouse_sim.simulation.ingest.dedupe_properties import EMPTIES, DedupeRecord, check_record, check_statistics
from clickhouse_sim.simulation.ingest.workload import (
    CRASH,
    MESSAGE_LOSS,
    IngestWorkload,
    short_delay,
)
from clickhouse_sim.simulation.properties.broken import PropertyBroken
from clickhouse_sim.simulation.world.events import Kind
from clickhouse_sim.simulation.world.tape import Tape
from replica.api.errors import ClickHouseError
from replica.protocol.plurals import counted
from replica.storage.runtime.environment import Chance, Clock, Environment

WINDOW_SECONDS = 20
CLEANUP_SECONDS = 5

_LIVE_ROUTES = (MonitorRoute.NORMAL, MonitorRoute.NORMAL, MonitorRoute.DEDUPE_BYPASS_THROTTLED)
_ROUTES = (*_LIVE_ROUTES, MonitorRoute.ORDER_BUFFER_ONLY, MonitorRoute.FULL_OUTAGE_BUFFER)
_BUFFERING = (MonitorRoute.ORDER_BUFFER_ONLY, MonitorRoute.FULL_OUTAGE_BUFFER)
_CLOCK_STEPS = (-60, -15, -3, 3, 15, 60)


class SimulatedLedger:
    """A ledger that survives every crash. While it is `in_trouble`, it stores a new claim and then raises."""

    def __init__(self, capacity: int) -> None:
        self.capacity = capacity
        self.claimed: dict[str, int] = {}
        self.in_trouble = False

    def claim(self, identity_key: str, accepted_at_ms: int) -> bool:
        if identity_key in self.claimed:
            return False
        if len(self.claimed) >= self.capacity:
            raise DedupeIdentityLedgerCapacityError(len(self.claimed), self.capacity)
        self.claimed[identity_key] = accepted_at_ms
        if self.in_trouble:
            raise DedupeIdentityLedgerError("the disk did not say whether it has synced")
        return True

    def get_stats(self) -> DedupeIdentityLedgerStats:
        return DedupeIdentityLedgerStats(len(self.claimed), self.capacity, "simulated")


@dataclass(frozen=True, slots=True)
class DedupePlan:
    """The size of a run. With a `capacity`, the gateways share a ledger; without one there must be one gateway.

    `gateway`, `ledger` and `deliver` are the real implementations, unless a test replaces one with a mutant.
    """

    gateways: int = 1
    capacity: int | None = None
    producers: int = 3
    events_per_producer: int = 12
    pause_seconds: int = 8
    faults: int = 10
    gateway: type[DedupeGateway] = DedupeGateway
    ledger: type[SimulatedLedger] = SimulatedLedger
    deliver: Callable[[dict[str, object], MonitorRoute, DedupeGateway], Routed] = deliver


IN_MEMORY = DedupePlan()
DURABLE = DedupePlan(gateways=2, capacity=1000)
FULL = DedupePlan(gateways=2, capacity=15)


class _GatewayProcess(Process):
    """One life of a process with one gateway."""

    def __init__(
        self,
        life: str,
        plan: DedupePlan,
        ledger: SimulatedLedger | None,
        record: DedupeRecord,
        environment: Environment,
    ) -> None:
        self.life = life
        self._record = record
        self._deliver = plan.deliver
        self._chance = environment.chance
        self._now = _milliseconds(environment.clock)
        self.gateway = plan.gateway(
            sliding_window_seconds=WINDOW_SECONDS,
            max_sliding_window_seconds=WINDOW_SECONDS,
            auto_cleanup_interval_seconds=CLEANUP_SECONDS,
            now_provider=self._now,
            identity_ledger=ledger,
        )

    async def answer(self, question: bytes) -> bytes:
        """Decide on an event, pass it to ordering if it is accepted, and return its fate."""
        try:
            return json.dumps(await self._done(json.loads(question)["body"])).encode()
        except DedupeIdentityLedgerError as problem:
            raise ClickHouseError(f"{type(problem).__name__}: {problem}") from problem

    async def _done(self, asked: dict[str, Any]) -> dict[str, str]:
        event, route = asked["event"], MonitorRoute(asked["route"])
        await short_delay(self._chance, "before the decision")
        reading = self._now()
        try:
            routed = self._deliver(event, route, self.gateway)
        except DedupeIdentityLedgerCapacityError as full:
            self._record.refused(event["number"], full)
            return {"refused": full.code}
        except DedupeIdentityLedgerError:
            self._record.failed_claims.add(event["number"])
            raise
        self._record.decided(self.life, event["number"], reading, route, routed)
        if routed.fate is Fate.ORDER:
            await short_delay(self._chance, "between claim and effect")
            self._record.ordered(event["number"], filtered=routed.result is not None)
            await short_delay(self._chance, "between effect and answer")
        return {"fate": routed.fate}


@dataclass
class _Monitor:
    """Retries each event until a gateway decides on it. It never crashes, so its reservoir is durable."""

    asker: IngestClient
    chance: Chance
    gateways: Sequence[str]
    record: DedupeRecord
    route: MonitorRoute = MonitorRoute.NORMAL
    reservoir: deque[dict[str, object]] = field(default_factory=deque)

    async def hand_in(self, event: dict[str, object]) -> None:
        """Send the event until it is delivered, refused or stored in the reservoir."""
        while True:
            answer = await self._ask(event, self.route)
            if answer == {"fate": Fate.BUFFER}:
                self.reservoir.append(event)
                return
            if self._is_done(event, answer):
                return
            await asyncio.sleep(1)

    async def replay(self) -> None:
        """Replay the reservoir, oldest first, whenever the route allows it; until cancelled."""
        while True:
            if self.reservoir and self.route not in _BUFFERING:
                event = self.reservoir[0]
                if self._is_done(event, await self._ask(event, MonitorRoute.REPLAY_THROUGH_DEDUPE)):
                    self.reservoir.popleft()
                    continue
            await asyncio.sleep(1)

    async def _ask(self, event: dict[str, object], route: MonitorRoute) -> object:
        """Return the response of a random gateway, or None after a timeout or an error."""
        name = self.chance.choose("gateway to ask", self.gateways)
        return await self.asker.ask(name, "deliver", {"route": route, "event": event})

    def _is_done(self, event: dict[str, object], answer: object) -> bool:
        if answer in ({"fate": Fate.ORDER}, {"fate": Fate.DROP}):
            self.record.acknowledged.add(_number(event))
            return True
        return answer == {"refused": DedupeIdentityLedgerCapacityError.code}


class DedupeWorkload(IngestWorkload[DedupePlan, _GatewayProcess]):
    def __init__(self, tape: Tape, plan: DedupePlan, recording: Recording | None) -> None:
        super().__init__(tape, plan, recording, [f"g{number + 1}" for number in range(plan.gateways)])
        self._ledger = None if plan.capacity is None else plan.ledger(plan.capacity)
        self._record = DedupeRecord()
        self._lives = 0
        self._monitor = _Monitor(IngestClient("monitor", self.world, recording), tape, self.names, self._record)

    async def setup(self) -> None:
        self.start(*self.names)
        self._replaying = asyncio.create_task(self._monitor.replay())

    def clients(self) -> list[Client]:
        return [*map(self._produce, range(self.plan.producers)), self._inject_faults()]

    async def check(self) -> Result:
        await self.finish(self._drain(), "not all events are delivered")
        self._replaying.cancel()
        await asyncio.sleep(DEADLINE_SECONDS)  # for the effects of the last requests
        self._check_statistics()
        await self._check_that_memory_empties()
        record = self._record
        check_record(record, WINDOW_SECONDS, CLEANUP_SECONDS, self.plan.capacity)
        ordered = record.effects.total() + record.bypassed.total()
        return Result(f"{counted(ordered, 'event')} ordered", {"ordered": ordered, "lost": len(record.lost())})

    def course(self) -> Course:
        record, capacity = self._record, self.plan.capacity
        memory = "in memory" if capacity is None else f"with ledger capacity {capacity:,}"
        sometimes = {
            "a duplicate was dropped": sum(not decision.accepted for decision in record.decisions),
            "an event was ordered twice": sum(count > 1 for count in (record.effects + record.bypassed).values()),
            "a full ledger refused an event": len(record.refusals),
            "an event was lost between claim and effect": len(record.lost()),
        }
        return self.course_with(f"{counted(self.plan.gateways, 'gateway')}, {memory}", sometimes)

    # --- producers --------------------------------------------------------------------------------------------

    async def _produce(self, producer: int) -> None:
        """Send new events and repeat recent ones. At the end, send all of them again."""
        made: list[dict[str, object]] = []
        for sequence in range(self.plan.events_per_producer):
            made.append(self._event(producer, sequence))
            await self._monitor.hand_in(made[-1])
            while self.tape.choose("deliver once more", (False, True, True)):
                await self.pause()
                await self._monitor.hand_in(self.tape.choose("which once more", made[-1:-4:-1]))
            await self.pause()
        for event in made:
            await self._monitor.hand_in(event)

    def _event(self, producer: int, sequence: int) -> dict[str, object]:
        """Return an event of one of three kinds: with an id, with a node and a sequence, or with neither."""
        number = producer * self.plan.events_per_producer + sequence
        self._record.made.add(number)
        match number % 5:
            case 0 | 2:
                return {"number": number, "id": f"event {number}"}
            case 1 | 3:
                return {"number": number, "nodeId": f"node {producer}", "sequence": sequence}
        self._record.without_identity.add(number)
        return {"number": number}

    async def _drain(self) -> None:
        while self._monitor.reservoir:
            await asyncio.sleep(1)

    # --- faults -----------------------------------------------------------------------------------------------

    async def _inject_faults(self) -> None:
        faults: dict[str, Callable[[], Awaitable[None]]] = {
            CRASH: partial(self.crash, lambda process: self._record.crashed.add(process.life)),
            "process clock skew": partial(self.step_clock, _CLOCK_STEPS),
            MESSAGE_LOSS: self.lose_messages,
            "route change": self._change_the_route,
        }
        if self._ledger is not None:
            faults["ledger errors"] = self._fail_claims
        await self.inject(faults)
        self._take_route(MonitorRoute.NORMAL)

    async def _change_the_route(self) -> None:
        self._take_route(self.tape.choose("route", _ROUTES))

    def _take_route(self, route: MonitorRoute) -> None:
        self._monitor.route = route
        self.note("monitor", f"takes the route {route}", Kind.CONFIGURES)

    async def _fail_claims(self) -> None:
        assert self._ledger is not None
        self._ledger.in_trouble = True
        what = "stores claims but reports errors"
        self.note("ledger", what, Kind.LEDGER_ERRORS)
        await self.pause()
        self._ledger.in_trouble = False
        self.note("ledger", "works", Kind.HEALS)

    # --- gateways ---------------------------------------------------------------------------------------------

    def make_process(self, name: str, environment: Environment) -> _GatewayProcess:
        self._lives += 1
        return _GatewayProcess(f"{name}, life {self._lives}", self.plan, self._ledger, self._record, environment)

    # --- the end ----------------------------------------------------------------------------------------------

    def _check_statistics(self) -> None:
        for name in self.names:
            process = self.world.life(name).server
            check_statistics(process.life, process.gateway.get_stats(), self._record.decisions)

    async def _check_that_memory_empties(self) -> None:
        """Check that a gateway evicts every identity after its window, so that it holds only one new event.

        The wait allows for every fault having set the clock back as far as it can.
        """
        farthest_back = self.plan.faults * max(_CLOCK_STEPS)
        await asyncio.sleep(WINDOW_SECONDS + CLEANUP_SECONDS + farthest_back)
        for name in self.names:
            gateway = self.world.life(name).server.gateway
            with suppress(DedupeIdentityLedgerCapacityError):
                gateway.filter({"id": f"the last one of {name}"})
            if (size := gateway.get_stats().current_cache_size) > 1:
                raise PropertyBroken(EMPTIES, f"{name} still holds {size} identities after their window expired")


def _number(event: dict[str, object]) -> int:
    number = event["number"]
    assert isinstance(number, int)
    return number


def _milliseconds(clock: Clock) -> Callable[[], float]:
    return lambda: round(clock.now() * 1000)
