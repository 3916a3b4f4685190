"""Fire the faults of a schedule as the program reaches their places. Runs on the backend's event loop."""

from __future__ import annotations

import asyncio
import math
import time
from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import NamedTuple

from clickhouse_sim.faults.catalog import Effect, Fault, Kind, can_fire
from clickhouse_sim.faults.held_requests import lose_client
from clickhouse_sim.sql.execute.request import Client
from clickhouse_sim.verify.history.attempts import Attempt
from clickhouse_sim.verify.history.conditions import BackendConditions
from clickhouse_sim.verify.history.places import Cursor, Places
from clickhouse_sim.verify.history.schedule import Injection, Outage, Place, long_delay
from clickhouse_sim.verify.history.statements import History, Hit, Statement, error_name
from clickhouse_sim.verify.injection.balancer import Balancer, move_on
from clickhouse_sim.verify.injection.lag import LagPolicy
from clickhouse_sim.verify.injection.late import LateRequests
from clickhouse_sim.verify.injection.listener import Listener
from clickhouse_sim.verify.injection.others import other_client
from clickhouse_sim.verify.options import Options
from replica.api.fault_points import Point

_QUIET_SECONDS = 0.3
_POLL_SECONDS = 0.02
_TIMEOUT_MARGIN = 1.1  # a client's timeout begins before its request is held, so it measures too short
_KILLS = (Effect.KILL_REPLICA, Effect.LOSE_POWER)
_TIMED_OUT = "no response in time"
_IN_RECOVERY: Place = (0, 0)  # of a statement that the run without faults lacks, and of the faults at such a one


class _Hang(NamedTuple):
    """The statements of one start hang until `fails_at`, and later ones until `ends_at`. The kill comes first."""

    fault: Fault
    start: int
    fails_at: float
    ends_at: float


@dataclass(slots=True)
class _Stall:
    """The retries of a request that its `client` has given up on get no response either, during an outage."""

    fault: Fault
    statement: Statement
    client: Client
    outage: Outage
    timeout: float = math.inf  # the client's

    def measure_timeout(self) -> None:
        """Call when the client is seen to have left."""
        self.timeout = min(self.timeout, time.monotonic() - self.outage.started)

    def fails_attempt(self) -> bool:
        """Count an attempt, and return True if it would time out before the outage ends."""
        self.measure_timeout()
        ends_in_time = time.monotonic() + _TIMEOUT_MARGIN * self.timeout < self.outage.started + self.outage.seconds
        return ends_in_time and self.outage.fails_attempt()


class Firing(ABC):
    """A backend reports the progress of each statement, and supplies the servers. `places` go with a schedule."""

    def __init__(
        self,
        options: Options,
        conditions: BackendConditions,
        history: History,
        balancer: Balancer,
        policy: LagPolicy,
        places: Places | None,
        listener: Listener,
    ) -> None:
        self._options = options
        self._conditions = conditions
        self._history = history
        self._balancer = balancer
        self._policy = policy
        self._listener = listener
        self._cursor = Cursor(places) if places else None
        self._unique = places.unique if places and not conditions.firing.counts_inserts else set()
        # Threads may send their statements in another order in each run, so counting would miss some.
        self._uncountable = self._unique if conditions.statements.is_concurrent else set()
        self.hits = history.hits
        self.clients: dict[Statement, Client] = {}  # of the running statements
        self.requests = LateRequests(conditions, options)
        self._uncounted: set[Statement] = set()
        self.other = other_client(conditions, history, balancer, policy, listener)
        self._pending = [cell for cell in conditions.schedule if not (cell.is_lag or cell.fault.adds_client)]
        self._armed: dict[Statement | Attempt, Injection] = {}
        self._between: dict[Injection, list[Injection]] = {}  # skipped delays, by the last one of their shape
        self._probed: set[tuple[Place, int]] = set()  # each with the start in which a fault hit it
        self._inserts = 0
        self._shapes: Counter[str] = Counter()
        self._outages: dict[tuple[Fault, str], Outage] = {}  # by fault and table
        self._delayed: dict[Statement, asyncio.Event] = {}
        self._hang: _Hang | None = None
        self._stall: _Stall | None = None

    @abstractmethod
    async def _fire(self, fault: Fault, server: str, table: str) -> None:
        """Apply the fault's effect, and raise the error that the client gets."""

    @abstractmethod
    async def _tables(self, server: str) -> Sequence[Mapping[str, str]]:
        """Return the `database`, `name` and `engine` of each table."""

    def _spread_connections(self) -> None:  # noqa: B027
        """From now on, a load balancer that chooses a server for each connection may do so."""

    def end(self) -> None:
        """End everything except the faults of queued inserts, whose flush can come after the program has exited."""
        queued = [
            injection
            for target, injection in self._armed.items()
            if isinstance(target, Attempt) and (target.is_unconfirmed or target.is_queued)
        ]
        self._pending = [injection for injection in self._pending if injection in queued]
        self._outages.clear()
        self._hang = self._stall = None
        self.requests.end()
        for is_retried in self._delayed.values():
            is_retried.set()

    # --- places --------------------------------------------------------------------------------------------------

    def received(self, statement: Statement) -> None:
        """Count a statement, and arm the fault that is due at it.

        The statements of another client are not counted, because the run without faults lacks them.
        """
        self.other.received(statement)
        if statement.is_of_other_client:
            return
        self._shapes[statement.shape] += 1
        place = (0, statement.shape, self._shapes[statement.shape])
        self._arm_by_count(statement, lambda due: (due.position, due.shape, due.occurrence) == place)
        if (due := self._conditions.late.late_reads.get(statement.number)) and due.shape == statement.shape:
            self._armed.setdefault(statement, due)

    async def before(self, statement: Statement) -> None:
        """Apply what precedes a statement: another client, an outage, and a fault that fires before any effect."""
        if statement.is_of_other_client:
            return
        await self.other.starting(statement)
        if not statement.is_insert:
            self._follow(statement, None)
            await self._continue_outage(statement, Point.INSERT_RECEIVED, "", statement.replica)
        for delayed, is_retried in self._delayed.items():
            if not delayed.attempts and delayed.sql == statement.sql:
                is_retried.set()
        await self._statement_point(statement, is_before=True)
        await self.requests.starting(statement)

    async def started(self, statement: Statement) -> None:
        """Hold a request that is to be late.

        That happens only now, so that the program can find it in system.processes and kill it.
        """
        if (armed := self._armed.get(statement)) and armed.fault.is_held and not armed.fault.is_at_commit:
            await self._hit(armed, statement, None, "")

    def inserting(self, statement: Statement, attempt: Attempt) -> None:
        """Count an insert, and arm the fault that is due at it. If it is a retry, end the delay of its original."""
        if statement.is_of_other_client:
            return
        for delayed, is_retried in self._delayed.items():
            if any(map(attempt.has_rows_of, delayed.attempts)) and delayed is not statement:
                is_retried.set()
        self._inserts += 1
        self._arm_by_count(attempt, lambda due: due.position == self._inserts)
        self._follow(statement, attempt)

    async def reached(
        self,
        attempts: Sequence[tuple[Attempt, Statement]],
        server: str,
        point: Point,
        table: str,
        zookeeper_path: str,
    ) -> None:
        """Fire the faults that are armed for these inserts at this point.

        An asynchronous flush has several inserts.
        """
        await self._continue_outage(attempts[0][1], point, table, server)
        for attempt, statement in attempts:
            armed = self._armed.get(attempt)
            if not (armed and can_fire(armed.fault, point, zookeeper_path)):
                continue
            if armed.change or armed.turn or attempt.times_at(*armed.fault.points) > armed.skip:
                # The program learns of a fault in a send queue only if its own server dies.
                is_killed = server == statement.replica and armed.fault.effect in _KILLS
                is_error = statement.ended is None or attempt.is_unconfirmed or is_killed
                await self._hit(armed, statement, attempt, table, server=server, is_error=is_error)

    async def passed(self, statement: Statement, server: str, point: Point, table: str, zookeeper_path: str) -> None:
        """As `reached`, within a statement other than an insert."""
        armed = self._armed.get(statement)
        if not (armed and armed.fault.is_at_commit and can_fire(armed.fault, point, zookeeper_path)):
            return
        if statement.times_at(point) > armed.skip:
            await self._hit(armed, statement, None, table, server=server)

    def armed_for(self, attempt: Attempt) -> Fault | None:
        return armed.fault if (armed := self._armed.get(attempt)) else None

    def is_armed_for(self, statement: Statement) -> bool:
        return statement in self._armed

    def delays_response(self, statement: Statement) -> bool:
        return statement in self._delayed

    async def executed(self, statement: Statement) -> None:
        await self._statement_point(statement, is_before=False)

    async def sending_result(self, statement: Statement) -> None:
        if (armed := self._armed.get(statement)) and armed.fault.is_in_result:
            await self._hit(armed, statement, None, "")

    async def streaming(self, statement: Statement) -> None:
        if (armed := self._armed.get(statement)) and armed.fault.needs_sent_status:
            await self._hit(armed, statement, None, "")

    def ended(self, statement: Statement) -> None:
        self.clients.pop(statement, None)  # it holds the request's data
        self._delayed.pop(statement, None)
        if not statement.is_of_other_client:
            self.requests.ended(statement)
            self._uncount(statement)

    def _uncount(self, statement: Statement) -> None:
        """Give the retry of a failed statement the same number."""
        if statement.error and statement.fault and statement not in self._uncounted:
            self._uncounted.add(statement)
            self._inserts -= len(statement.attempts)
            self._shapes[statement.shape] -= 1

    # --- firing --------------------------------------------------------------------------------------------------

    def _arm_by_count(self, target: Statement | Attempt, is_due: Callable[[Injection], bool]) -> None:
        """Arm a fault by the number of its statement or insert.

        Counting finds the first fault of a run, and one at its retry, even if the rows have changed. After a fault
        the program may send anything, so `_follow` finds the later places.
        """
        for due in filter(is_due, self._pending):
            is_first = not (self.hits or due.place in self._uncountable)
            is_first |= due.fault.changes_result and due.kind is Kind.INSERT  # the cursor knows only its blocks
            is_probe = self._conditions.firing.is_probe
            is_retry = self.hits and self.hits[-1].injection.place == due.place and not is_probe
            if not due.is_recovery and (is_first or is_retry):
                self._armed.setdefault(target, due)

    def _follow(self, statement: Statement, attempt: Attempt | None) -> None:
        """Find the place of a statement or insert in the run without faults, and arm a fault that is due there.

        Until the first fault, `_arm_by_count` decides, unless the place is certain or cannot be counted.
        """
        found = self._cursor.follow(statement, attempt) if self._cursor else None
        place, is_repeated = found or (_IN_RECOVERY, False)
        statement.usual_number = statement.usual_number or place[0]
        is_repeated_write = is_repeated and not statement.is_read
        if self.hits or place in self._uncountable:
            if is_repeated_write:
                self._history.repeated.append((len(self.hits), place))
        elif place in self._unique or (is_repeated_write and self._directly_follows(statement, place)):
            self._overrule_count(statement, attempt, place, is_repeated=is_repeated)
        else:
            return
        if due := next((injection for injection in self._pending if injection.place == place), None):
            self._armed.setdefault(attempt or statement, due)

    def _directly_follows(self, statement: Statement, place: Place) -> bool:
        """Return True if the previous statement had that place, as when a client resends a request by itself."""
        previous = self._history.statements[statement.number - 2]
        return previous.usual_number == place[0]

    def _overrule_count(
        self, statement: Statement, attempt: Attempt | None, place: Place, *, is_repeated: bool
    ) -> None:
        """Disarm what counting has armed, and correct the counters by a place that is certain."""
        self._armed.pop(attempt or statement, None)
        if attempt:
            self._inserts = self._inserts - 1 if is_repeated else place[1]
        elif is_repeated and not statement.is_read:
            self._shapes[statement.shape] -= 1

    async def _statement_point(self, statement: Statement, *, is_before: bool) -> None:
        """Fire the fault that is armed for a statement, if it is due right before or right after its execution.

        Those that hold a request, or fire within a result, a commit or the DDL queue, have their own moments.
        """
        armed = self._armed.get(statement)
        if not armed or armed.fault.is_held or armed.fault.is_in_result or armed.fault.effect is Effect.DELAY_DDL:
            return
        if armed.fault.is_at_commit:
            return
        is_due = is_before == (armed.fault.is_before or armed.fault.changes_result)
        if is_due and (statement.sends_status_early or not armed.fault.needs_sent_status):
            await self._hit(armed, statement, None, "")

    async def _hit(
        self,
        injection: Injection,
        statement: Statement,
        attempt: Attempt | None,
        table: str,
        *,
        server: str = "",
        is_error: bool = True,
    ) -> None:
        """Fire the fault that is armed for a statement, or for its insert `attempt`. Raise its error, if it has one.

        The steps are: record the hit, let lag begin, move the load balancer, wait for the next second, notify the
        listener, and apply the effect. `server` is the one that the fault hits, by default that of the statement.
        Without `is_error`, the program does not learn of the fault.
        """
        fault, server = injection.fault, server or statement.replica
        del self._armed[attempt or statement]
        if not self._take_pending(injection, statement):
            return
        hit = self._record_hit(injection, statement, attempt, table)
        self._mark(statement, fault, attempt, server)
        if not fault.changes_result:
            self._policy.begin()
        if fault.is_held:  # before any wait, during which the client may time out and retry
            self.requests.add(statement, self.clients[statement], injection)
        if is_error and self._has_timed_out(hit):
            self._history.unseen = hit
            return  # a failover now would come between two statements that succeed
        if fault.changes_result:  # `Results` applies the effect
            await self._await_next_second(hit)
            return
        earlier_primary = self._balancer.primary
        await self._move_balancer(hit, is_error=is_error)
        await self._await_next_second(hit)  # after the failover, because the client may time out and continue
        if fault.effect is Effect.KILL_AFTER_WAIT:
            await self._begin_hang(hit, server)
            return
        if self._is_first_kill_of_threads(fault):
            await self._let_others_overtake()
        self._listener.on_fault(injection)
        if fault.outlasts_client:
            await self._outlast_client(hit, earlier_primary)
        elif not fault.is_silent:
            if fault.lasts:
                self._begin_outage(fault, table)
            await self._fire(fault, server, table)

    def _take_pending(self, injection: Injection, statement: Statement) -> bool:
        """Return True if the fault is still due, and then remove it from the pending ones."""
        place_in_start = (injection.place, statement.start)
        if self._conditions.firing.is_probe and place_in_start in self._probed:
            # The program has retried instead of exiting, so this place gets no further probe.
            self._pending = [due for due in self._pending if due.place != injection.place]
        if injection not in self._pending:
            return False
        self._pending.remove(injection)
        self._probed.add(place_in_start)
        return True

    def _record_hit(self, injection: Injection, statement: Statement, attempt: Attempt | None, table: str) -> Hit:
        if self._cursor and not self.hits:
            self._cursor.move_to(injection.place, statement)
        inserts = attempt.number if attempt else len(self._history.attempts)
        hit = Hit(injection, statement, attempt, inserts, table, _has_no_effect(injection, statement))
        self.hits.append(hit)
        statement.usual_number = injection.statement
        return hit

    async def _move_balancer(self, hit: Hit, *, is_error: bool) -> None:
        """Let the load balancer react to a fault. At a request that still runs, it usually stays on its server."""
        fault, conditions, history = hit.injection.fault, self._conditions, self._history
        if conditions.balancer.keeps_server and fault.is_at_commit:
            hit.next_server = self._balancer.primary
            return
        stays = fault.outlasts_client and not (conditions.balancer.leaves_requests or fault.is_late_entry)
        if not stays:
            self._spread_connections()
            if is_error and not fault.is_silent:
                await self._fail_over(hit.statement)
        elif conditions.balancer.fails_over and not history.could_fail_over:
            has_others = len(self._balancer.topology.servers) > 1
            history.could_fail_over = has_others and await self._can_leave(hit.statement)
        hit.next_server = self._balancer.primary

    def _is_first_kill_of_threads(self, fault: Fault) -> bool:
        """Return True if the run's first fault ends a program whose other threads could get further before that."""
        is_first = len(self.hits) == 1
        return is_first and fault.ends_program and not fault.hits_source and self._conditions.statements.is_concurrent

    async def _begin_hang(self, hit: Hit, server: str) -> None:
        now, seconds = time.monotonic(), self._options.hang_seconds
        self._hang = _Hang(hit.injection.fault, hit.statement.start, now + seconds, now + 2 * seconds)
        self._listener.on_fault(hit.injection)
        await self._continue_hang(self._hang, self._hang.fails_at, server, hit.table)

    async def _outlast_client(self, hit: Hit, earlier_primary: str) -> None:
        """Hold the request, or delay its response. If the program just waits, undo the failover."""
        if hit.injection.fault.is_held:
            has_waited = await self._hold(hit.statement, hit.injection)
        else:
            has_waited = await self._delay(hit.statement)
        if has_waited:
            self._skip_outwaited(hit.injection)
            if self._conditions.balancer.leaves_requests:
                self._balancer.primary = earlier_primary  # the program has seen no error

    def _begin_outage(self, fault: Fault, table: str) -> None:
        """Make the following attempts fail too. Only the first one may have had an effect."""
        lasting = fault if fault.is_before else replace(fault, point=Point.INSERT_RECEIVED, statements=Kind.ANY)
        self._outages[lasting, table] = Outage.begun_by(fault, self._options)

    def _has_timed_out(self, hit: Hit) -> bool:
        """Return True if the error comes too late. A program with threads also leaves when another request fails."""
        fault, client = hit.injection.fault, self.clients.get(hit.statement)
        if fault.outlasts_client or fault.is_silent or fault.ends_program or fault.changes_result:
            return False
        is_acknowledged = hit.attempt and (hit.attempt.is_unconfirmed or hit.attempt.is_queued)
        is_concurrent = self._conditions.statements.is_concurrent
        return bool(client and not is_acknowledged and not is_concurrent and client.has_left())

    async def _await_next_second(self, hit: Hit) -> None:
        """Let the program's reaction to a fault meet another timestamp than all its writes."""
        conditions, history, waiting = self._conditions, self._history, hit.statement
        is_sent_later = hit.attempt and hit.attempt.is_queued and waiting.ended is not None
        if not conditions.clock.next_second or is_sent_later or not (seconds := history.rest_of_second()):
            return
        if not conditions.clock.always_waits and (
            hit.is_without_effect or hit.injection.position in conditions.clock.fixed_tokens
        ):
            history.skipped_waits.append(hit)
            return
        await asyncio.sleep(seconds)
        # In a sweep of pauses, it is the signal of the previous one that ends a request.
        if not hit.injection.seconds and (client := self.clients.get(waiting)):
            later = [] if conditions.statements.is_concurrent else history.statements[waiting.number :]
            history.has_left_early |= client.has_left() or any(retry.repeats(waiting) for retry in later)

    async def _let_others_overtake(self) -> None:
        """Wait until the program's other threads have done all that they can without this statement."""
        statements, count = self._history.statements, 0
        deadline = time.monotonic() + self._options.outage_seconds
        while (count < len(statements) or len(self.clients) > 1) and time.monotonic() < deadline:
            count = len(statements)
            await asyncio.sleep(_QUIET_SECONDS)

    def _skip_outwaited(self, injection: Injection) -> None:
        """Record that the program waited out a delay, and skip that fault until the last statement of its shape.

        A program that waits for the first and last statement of a shape is assumed to wait for those between.
        """
        same = (injection.fault, injection.shape, injection.table)
        self._history.outwaited += [injection, *self._between.pop(injection, ())]
        if alike := [due for due in self._pending if (due.fault, due.shape, due.table) == same]:
            between = self._between[alike[-1]] = alike[:-1]
            self._pending = [due for due in self._pending if due not in between]

    async def _fail_over(self, statement: Statement) -> None:
        is_balanced = self._conditions.balancer.fails_over and statement.replica == self._balancer.primary
        if is_balanced and await self._can_leave(statement):
            move_on(self._balancer, self._conditions.balancer.routing)

    async def _can_leave(self, statement: Statement) -> bool:
        if reason := await self._why_single_server(statement.replica):
            self._history.no_failover = reason if self._history.attempts else ""  # before that, no rows are stale
        return not reason

    async def _hold(self, statement: Statement, injection: Injection) -> bool:
        """Return True if the program waited."""
        fault, client = injection.fault, self.clients[statement]
        if fault.is_long and not fault.is_late:
            self._stall = _Stall(fault, statement, client, Outage.begun_by(fault, self._options))

        def fail() -> None:
            statement.error = _TIMED_OUT if fault.effect is Effect.DELAY else error_name(fault.raised())
            self._uncount(statement)
            if self._stall:
                self._stall.measure_timeout()

        has_left = await self.requests.hold(statement, client, injection, fail)
        if not has_left:
            self._stall = None
        return not has_left

    async def _continue_stall(self, stall: _Stall, statement: Statement, server: str) -> None:
        """Drop a retry once its client has left too, since a program may count its timeouts apart from errors."""
        client = self.clients.get(statement)
        if client is None or statement is stall.statement or statement.shape != stall.statement.shape:
            return
        if not (stall.statement.error or stall.client.has_left()) or self._has_given_up(statement, stall.fault):
            return
        if not stall.fails_attempt():
            self._stall = None
            return
        self._mark(statement, stall.fault, None, server)
        if await lose_client(stall.fault, client, long_delay(self._options), lambda: self._stall is not stall):
            statement.error = _TIMED_OUT
            raise stall.fault.raised()
        self._stall = None

    async def _continue_outage(self, statement: Statement, point: Point, table: str, server: str) -> None:
        """Fail an attempt if an earlier fault still lasts: a hang before a kill, a stall, or an outage.

        An outage of a fault that hits only inserts is limited to its table. A long one spares a program that has
        restarted or moved on, because that has shown its limit of attempts.
        """
        hang, now = self._hang, time.monotonic()
        if hang and hang.start == statement.start and now < hang.ends_at and point is Point.INSERT_RECEIVED:
            self._mark(statement, hang.fault, None, server)
            await self._continue_hang(hang, hang.fails_at if now < hang.fails_at else hang.ends_at, server, table)
        if self._stall and point is Point.INSERT_RECEIVED:
            await self._continue_stall(self._stall, statement, server)
        for (fault, affected), outage in list(self._outages.items()):
            is_affected = fault.point is point and (bool(fault.statements) or affected == table)
            if fault.is_long and self._has_given_up(statement, fault):
                continue
            if is_affected and self._would_only_exit(statement, fault):
                del self._outages[fault, affected]
            elif is_affected and outage.fails_attempt():
                self._mark(statement, fault, None, server)
                await self._fire(fault, server, table)

    async def _continue_hang(self, hang: _Hang, fails_at: float, server: str, table: str) -> None:
        """Keep a statement waiting until `fails_at` or the program's restart, and then fail it.

        This gives both kinds of timers a chance before the kill: one on another thread fires during the wait, and one
        in the program's loop after the error.
        """
        while self._hang is hang and self._history.restarts == hang.start and time.monotonic() < fails_at:
            await asyncio.sleep(_POLL_SECONDS)
        await self._fire(replace(hang.fault, effect=Effect.FAIL), server, table)

    def _has_given_up(self, statement: Statement, fault: Fault) -> bool:
        """Return True if the program has restarted or moved on since the fault, so that it has shown its limit."""
        failed = next(hit.statement for hit in reversed(self.hits) if hit.injection.fault.name == fault.name)
        is_later_write = not statement.is_read and statement.usual_number > failed.usual_number
        return statement.start > failed.start or is_later_write

    def _would_only_exit(self, statement: Statement, fault: Fault) -> bool:
        """Return True if this would be the first error of a restart, and has ended an earlier start."""
        if not (self._conditions.firing.trusts_record and (fault.name, statement.shape) in self._history.fatal):
            return False
        return not any(other.fault for other in self._history.statements if other.start == statement.start)

    async def _delay(self, statement: Statement) -> bool:
        """Respond after `--delay`, or as soon as the program has retried or ended. Return True if it waited."""
        is_retried = self._delayed[statement] = asyncio.Event()
        inserts = len(self._history.attempts)
        with suppress(TimeoutError):
            await asyncio.wait_for(is_retried.wait(), self._options.delay)
        has_left = is_retried.is_set() or self.clients[statement].has_left()
        return len(self._history.attempts) == inserts and not has_left

    async def _why_single_server(self, replica: str) -> str:
        """Return why the program cannot work behind a load balancer, if its tables show that."""
        if self._options.deployment != "default":  # these always have one
            return ""
        tables = {name: await self._tables(name) for name in self._balancer.running}
        is_sharded = len(self._balancer.topology.shards) > 1
        on_each_server = ("Replicated", "Distributed") if is_sharded else ("Replicated",)
        if not any(table["engine"].startswith(on_each_server) for table in tables[replica]):
            return "no table is replicated"
        only_created = self._conditions.statements.only_created
        for table in tables[replica]:
            is_needed = table["name"] not in only_created and not table["name"].startswith(".inner")
            if is_needed and any(table not in others for others in tables.values()):
                return f"it uses {table['database']}.{table['name']}, which not all servers have"
        return ""

    def _mark(self, statement: Statement, fault: Fault, attempt: Attempt | None, server: str) -> None:
        statement.fault = fault.name
        text = f"{fault.name}: {fault.description}"
        self._history.add_step(statement, server, server, text, "fault", attempt)


def _has_no_effect(injection: Injection, statement: Statement) -> bool:
    """Return True if the statement has certainly changed nothing when the fault fires."""
    if statement.is_read:
        return True
    if injection.fault.leaves_uncertain_part or statement.points:  # a replica may already show a part of it
        return False
    if not injection.fault.is_before or injection.fault.is_late:  # a late request is executed afterwards
        return False
    is_first_part = len(statement.attempts) <= 1 and not injection.skip
    has_committed = any(attempt.times_at(Point.AFTER_COMMIT) for attempt in statement.attempts)
    return is_first_part and not has_committed
