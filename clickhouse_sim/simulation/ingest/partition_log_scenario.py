"""Simulates the partition log with retries, lost replies, broker crashes and clock jumps.

Producers push new and repeated events through random brokers until they get a response. Some use transactions, some
of which must be refused. A consumer pops messages and acknowledges them later, sometimes in one transaction with a
derived message. The shared database never loses data but may fail to report a commit. Until healing, brokers are
killed, clocks jump, windows change and retention runs.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import count
from typing import Any, TypeVar
from uuid import UUID

from clickhouse_sim.ingest.partition_log import (
    AckStatus,
    BrokerSettings,
    DuplicateInTransaction,
    PartitionLogError,
    PushItem,
    PushStatus,
    QueueOptions,
    UnknownTransactionId,
    wire,
)
from clickhouse_sim.ingest.partition_log.broker import Broker
from clickhouse_sim.simulation.harness.recording import Recording
from clickhouse_sim.simulation.harness.report import Course
from clickhouse_sim.simulation.harness.workload import Client, Result
from clickhouse_sim.simulation.ingest.client import IngestClient, Process
from clickhouse_sim.simulation.ingest.partition_log_properties import JudgedLog, LogModel, WatchedStorage
from clickhouse_sim.simulation.ingest.workload import (
    CRASH,
    MESSAGE_LOSS,
    IngestWorkload,
    short_delay,
)
from clickhouse_sim.simulation.properties.no_unhandled_exception import fail_run
from clickhouse_sim.simulation.world.clock import SimulatedClock
from clickhouse_sim.simulation.world.events import Kind
from clickhouse_sim.simulation.world.tape import Tape
from replica.protocol.plurals import counted
from replica.storage.runtime.environment import Chance, Environment

WINDOW_SECONDS = 20
LEASE_SECONDS = 8

_QUEUE = "events"
_PARTITIONS = ("north", "south")
_CLOCK_STEPS = (-40, -15, -3, 3, 15, 40)
_OPTIONS = tuple(QueueOptions(window, kept) for window in (WINDOW_SECONDS, 5, 60, 0) for kept in (0, 10))

T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class PartitionLogPlan:
    """The size of a run. `log` and `storage` are the real ones, unless a test replaces one with a mutant."""

    brokers: int = 2
    cache_bytes: int | None = 1 << 29
    producers: int = 3
    events_per_producer: int = 12
    pause_seconds: int = 5
    faults: int = 12
    log: type[JudgedLog] = JudgedLog
    storage: type[WatchedStorage] = WatchedStorage


STANDARD = PartitionLogPlan()
WITHOUT_CACHE = PartitionLogPlan(cache_bytes=None)
CROWDED = PartitionLogPlan(cache_bytes=600)


class _Database:
    """A broker's `Worker`. It runs one job at a time, with delays for a crash before or after the commit."""

    def __init__(self, chance: Chance) -> None:
        self._chance = chance
        self._turn = asyncio.Lock()

    async def __call__(self, work: Callable[[], T], /) -> T:
        async with self._turn:
            await short_delay(self._chance, "before the transaction")
            try:
                done = work()
            except PartitionLogError:
                raise
            except Exception as problem:
                fail_run(problem)  # the broker passes it only to requests that are still waiting
                raise
            await short_delay(self._chance, "between commit and answer")
            return done


@dataclass
class _BrokerProcess(Process):
    """One life of a broker."""

    log: JudgedLog
    broker: Broker

    async def answer(self, question: bytes) -> bytes:
        """Handle a request as the HTTP server does: an error of the log is a response. A violation ends the run."""
        asked = json.loads(question)
        try:
            return json.dumps(await self._done(asked["what"], asked["body"])).encode()
        except PartitionLogError as problem:
            return json.dumps({"refused": problem.code}).encode()

    async def _done(self, what: str, body: Any) -> Any:
        match what:
            case "push":
                items = wire.push_items(body)
                return wire.receipts_json(items, await self.broker.push(items))
            case "transaction":
                pushed, acked = wire.transaction_items(body)
                return wire.receipts_json(pushed, await self.broker.transaction(pushed, acked))
            case "pop":
                return wire.popped_json(await self.broker.pop(*wire.pop_options(body)))
            case "ack":
                items_acked = wire.ack_items(body)
                return wire.acks_json(items_acked, await self.broker.ack(items_acked))
            case "configure":
                await self.broker.configure(*wire.queue_options(body))
            case "retain":
                await self.broker.retain()
        return {}


class PartitionLogWorkload(IngestWorkload[PartitionLogPlan, _BrokerProcess]):
    def __init__(self, tape: Tape, plan: PartitionLogPlan, recording: Recording | None) -> None:
        super().__init__(tape, plan, recording, [f"b{number + 1}" for number in range(plan.brokers)])
        self.reference = LogModel()
        self.made: list[PushItem] = []  # the events of all producers
        self.narrowed = 0  # the lookups that the caches of ended brokers made smaller
        self.outputs = 0  # the derived messages that the consumer has made
        self.passed_on = 0  # the transactions that both acknowledged and pushed
        self._ids = count(1)
        self._database_clock = SimulatedClock(asyncio.get_running_loop().time)
        self._storage = plan.storage(":memory:", self._database_now)
        self._storage.keep(self.reference)
        self._asker = IngestClient("client", self.world, recording)

    async def setup(self) -> None:
        self._storage.configure(_QUEUE, QueueOptions(WINDOW_SECONDS))
        self.start(*self.names)
        self._consuming = asyncio.create_task(self._consume())

    def clients(self) -> list[Client]:
        return [*map(self._produce, range(self.plan.producers)), self._inject_faults()]

    async def check(self) -> Result:
        await self.finish(self._drained(), "not all messages are stored and consumed")
        self._consuming.cancel()
        self.reference.check()
        for name in self.names:
            self._count_narrowed(self.world.life(name).server)
        stored = sum(len(log) for log in self.reference.stored.values())
        return Result(f"{counted(stored, 'message')} stored", {"stored": stored, "narrowed": self.narrowed})

    def course(self) -> Course:
        reference, size = self.reference, self.plan.cache_bytes
        cache = f"with caches of {size:,} bytes" if size else "without a cache"
        duplicates = sum(receipt.status is PushStatus.DUPLICATE for _, receipt in reference.receipts)
        sometimes = {
            "a duplicate returned its original": duplicates,
            "a transaction was refused": len(reference.refused),
            "a message was deleted by retention": sum(reference.deleted.values()),
            "the cache narrowed a lookup": self.narrowed,
            "requests were batched": reference.fused,
            "ack and push together": self.passed_on,
        }
        return self.course_with(f"{counted(self.plan.brokers, 'broker')}, {cache}", sometimes)

    # --- producers and the consumer ---------------------------------------------------------------------------

    async def _produce(self, producer: int) -> None:
        """Push new events together with recent ones of any producer. At the end, push all its events again."""
        made: list[PushItem] = []
        for number in range(self.plan.events_per_producer):
            made.append(self._event(f"{producer}.{number}"))
            self.made.append(made[-1])
            again = [self.tape.choose("which once more", self.made[-1:-6:-1]) for _ in range(self._how_many())]
            if self.tape.choose("as a transaction", (False, False, False, True)):
                await self._transact(made[-1], again)
            else:
                await self._push([made[-1], *again])
            await self.pause()
        for event in made:
            await self._push([event])

    def _event(self, id: str) -> PushItem:
        return PushItem(_QUEUE, id, {"event": id}, self.tape.choose("partition", _PARTITIONS))

    def _how_many(self) -> int:
        return self.tape.choose("how many once more", (0, 1, 1, 2))

    async def _push(self, items: Sequence[PushItem]) -> None:
        """Push the items until a broker returns their receipts."""
        self.reference.made |= {(item.partition, item.transaction_id) for item in items}
        answer = await self._insist("push", {"items": wire.push_json(items)})
        self.reference.receipts += zip(items, wire.receipts_of(answer), strict=True)

    async def _transact(self, event: PushItem, again: Sequence[PushItem]) -> None:
        """Push the event in a transaction. First send one with a duplicate, which must store none of its items."""
        companion = self._event(f"{event.transaction_id} with a duplicate")
        doubled = self._event(f"{event.transaction_id} doubled")
        await self._push([doubled])
        answer = await self._ask("transaction", {"push": wire.push_json([companion, doubled])})
        if answer == {"refused": DuplicateInTransaction.code}:
            self.reference.refused.add((companion.partition, companion.transaction_id))
        await self._ask("transaction", {"push": wire.push_json([event])})
        await self._push([event, *again])

    async def _consume(self) -> None:
        """Pop and acknowledge messages until cancelled. Sometimes the first of a lease is not acknowledged."""
        while True:
            asked = {"queue": _QUEUE, "batch": 4, "leaseSeconds": LEASE_SECONDS}
            popped = await self._ask("pop", asked)
            if isinstance(popped, dict) and popped.get("messages"):
                await self.pause()
                items = [
                    {"queue": _QUEUE, "partition": popped["partition"], "transactionId": each["transactionId"]}
                    for each in popped["messages"][self.tape.choose("leave out", (0, 0, 1)) :]
                ]
                answers = await self._acknowledge(items) if items else None
                if isinstance(answers, list):
                    self._note_acks(popped["partition"], popped["messages"][-len(answers) :], answers)
            await asyncio.sleep(0.5)

    async def _acknowledge(self, items: list[dict[str, Any]]) -> Any:
        """Acknowledge the items and return their statuses, or None if these are unknown.

        Sometimes this is one transaction with a derived message. If it also acknowledges an id that was never
        pushed, it must be refused and must not store the message.
        """
        if self.tape.choose("with an output", (False, False, False, True)):
            self.outputs += 1
            output = self._event(f"output {self.outputs}")
            never = self.tape.choose("also what never was", ([], [{**items[0], "transactionId": "never"}]))
            answer = await self._ask("transaction", {"push": wire.push_json([output]), "ack": [*items, *never]})
            if isinstance(answer, list):
                self.passed_on += 1
                self.reference.made.add((output.partition, output.transaction_id))
                self.reference.receipts += zip([output], wire.receipts_of(answer), strict=True)
                return [{"status": AckStatus.ACKED}] * len(items)
            if answer is not None and answer["refused"] == UnknownTransactionId.code:
                self.reference.refused.add((output.partition, output.transaction_id))
            return None
        return await self._ask("ack", {"items": items})

    def _note_acks(
        self, partition: str, messages: Sequence[dict[str, Any]], answers: Sequence[dict[str, Any]]
    ) -> None:
        """Record acknowledged offsets. An id that is stored twice is skipped, since either copy may be the one."""
        log = self.reference.stored[partition]
        for message, answer in zip(messages, answers, strict=True):
            alone = sum(each.transaction_id == message["transactionId"] for each in log) == 1
            if answer["status"] == AckStatus.ACKED and alone:
                self.reference.acked.add((partition, message["offset"]))

    async def _drained(self) -> None:
        """Wait until every message is acknowledged, and was delivered unless retention deleted it."""
        while not self._storage.is_acknowledged("default") or any(
            (name, offset) not in self.reference.delivered
            for name, log in self.reference.stored.items()
            for offset in range(self.reference.deleted.get(name, 0), len(log))
        ):
            await asyncio.sleep(1)

    async def _insist(self, what: str, body: dict[str, Any]) -> Any:
        while True:
            answer = await self._ask(what, body)
            if answer is not None and "refused" not in answer:
                return answer
            await asyncio.sleep(1)

    async def _ask(self, what: str, body: dict[str, Any]) -> Any:
        """Return the response of a random broker, or None if none arrived."""
        return await self._asker.ask(self.tape.choose("broker to ask", self.names), what, body)

    # --- faults -----------------------------------------------------------------------------------------------

    async def _inject_faults(self) -> None:
        step_clock = partial(self.step_clock, _CLOCK_STEPS)
        database = ("database", self._database_clock)
        faults: dict[str, Callable[[], Awaitable[None]]] = {
            CRASH: partial(self.crash, self._count_narrowed),
            "database clock skew": partial(step_clock, database),
            "broker clock skew": step_clock,
            MESSAGE_LOSS: self.lose_messages,
            "database connection loss": self._break_transactions,
            "queue options change": self._configure,
            "retention run": self._retain,
        }
        await self.inject(faults)

    async def _break_transactions(self) -> None:
        self._storage.in_trouble = True
        self.note("database", "breaks connections before and after commits", Kind.DATABASE_CONNECTION_LOSS)
        await self.pause()
        self._storage.in_trouble = False
        self.note("database", "works", Kind.HEALS)

    async def _configure(self) -> None:
        options = self.tape.choose("options", _OPTIONS)
        chosen = {"dedupWindowSeconds": options.dedup_window_seconds, "retentionSeconds": options.retention_seconds}
        self.note("operator", f"configures {chosen}", Kind.CONFIGURES)
        await self._ask("configure", {"queue": _QUEUE, "options": chosen})

    async def _retain(self) -> None:
        self.note("operator", "runs retention", Kind.CONFIGURES)
        await self._ask("retain", {})

    # --- brokers ----------------------------------------------------------------------------------------------

    def make_process(self, name: str, environment: Environment) -> _BrokerProcess:
        cache = self.plan.cache_bytes
        log = self.plan.log(
            self._storage,
            now=environment.clock.now,
            new_id=lambda: UUID(int=next(self._ids)),
            settings=BrokerSettings(cache is not None, cache or 0),
        )
        log.reference, log.database_now = self.reference, self._database_now
        return _BrokerProcess(log, Broker(log, _Database(environment.chance)))

    def _database_now(self) -> int:
        return round(self._database_clock.now() * 1_000_000)

    def _count_narrowed(self, process: _BrokerProcess) -> None:
        cache = process.log.stats().cache
        self.narrowed += 0 if cache is None else cache.narrowed
