"""Choose the runs of a plan in stages, each from what the earlier ones have shown.

| Stage          | Runs                                      | Shows                                          |
|----------------|-------------------------------------------|------------------------------------------------|
| first faults   | closed connections, lag and long waits    | most wrong places, and the site of each place  |
| leading faults | one fault of each family                  | most other findings                            |
| chained probes | each error once at each site, in few runs | the reaction to each error                     |
| other probes   | the errors that are left, and outages     | the same                                       |
| comparisons    | each error at the places of threads       | which of those react as their site does        |
| other faults   | the cells that no reaction makes alike    |                                                |
| stalls         | `stalled-request`                         | whether slow responses need runs               |
| rest           | `slow-response`, combinations, and second |                                                |
|                | errors after a lost response              |                                                |
| single runs    | the cells that a sweep may have masked,   |                                                |
|                | and the second errors that are left       |                                                |

The order is safe because it decides only how many runs are needed. A cell leaves `_open` in one of two ways: it is
planned, or it gets a leader with the same outcome key, which only recorded reactions can give it. If a reaction has
not arrived when a stage is planned, the cell runs itself. The rest takes every cell that is still open, and one that
never runs stays a gap. Only the single runs depend on earlier results to exist, so the rest awaits all of those.

Nothing depends on the long faults. With enough jobs they begin first and wait beside all stages, and otherwise they
run with the rest. The scheduler chooses the moment for the outages with other errors.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Hashable, Iterator
from enum import IntEnum, auto
from itertools import filterfalse, zip_longest
from typing import NamedTuple

from clickhouse_sim.faults.catalog import Effect
from clickhouse_sim.verify.history.reactions import Reaction
from clickhouse_sim.verify.history.schedule import Injection, Place, Schedule
from clickhouse_sim.verify.history.statements import History
from clickhouse_sim.verify.options import Options
from clickhouse_sim.verify.search.plan.order import LEADING, LIKELY
from clickhouse_sim.verify.search.plan.record import Record, Signal
from clickhouse_sim.verify.search.plan.second_errors import second_errors
from clickhouse_sim.verify.search.plan.sweeps import Decision
from clickhouse_sim.verify.search.plan.table import Plan

_PLACES_PER_CHAIN = 12  # a wrong run is divided, which takes longer the more faults it has
_PLACES_PER_SITE = _PLACES_PER_CHAIN - 1  # so that a loop and its last batch share a chain
# These find most losses at a source, and a lease makes them long.
_FIRST_WITH_A_SOURCE = ("kill-program-before-insert", "kill-program-after-insert", "kill-program-in-outage")
_JOBS_FOR_LONG_FAULTS = 10  # they take five jobs, or seven with a source, which the others would lack for a minute
_STALL, _SLOW_RESPONSE = "stalled-request", "slow-response"  # each is usually alike to an earlier one
_LONG_STALL = "long-stall"


class Purpose(IntEnum):
    """In the order in which a stage runs them."""

    PROBES = auto()  # to record reactions
    CELLS = auto()
    WHOLE_OUTAGE = auto()  # a cell whose outage lasts across restarts
    COMBINATION = auto()  # a schedule that is one cell


class Group(NamedTuple):
    """Except in probes and combinations, the cells are of one fault."""

    cells: Schedule
    purpose: Purpose = Purpose.CELLS

    @property
    def is_delay(self) -> bool:
        return _is_delay(self.cells[0])

    @property
    def is_long(self) -> bool:
        return self.cells[0].fault.is_long


class Stage(NamedTuple):
    """The next stage is planned once the groups that this one `awaits` have shown their reactions.

    Those may also be of an earlier stage. With `awaits_all`, every group but a long one must be decided first.
    """

    groups: list[Group]
    awaits: Callable[[Group], bool] = lambda group: False
    awaits_all: bool = False


def is_consumer(options: Options, clean: History) -> bool:
    """Return True if the program is a daemon that uses a service other than ClickHouse, such as a broker.

    When a consumer dies, its broker keeps the unacknowledged messages reserved until a lease expires. Any run in
    which the program exits may therefore sit idle for that long, which the plan and the scheduler allow for.
    """
    return options.is_daemon and bool(clean.traffic.services)


class Stages:
    """Iterate once, and `add` the awaited results of a stage before taking the next.

    `leaders` has the cell that runs in place of each alike one. `expected` estimates the groups of later stages.
    With several `jobs`, all delays are in the first stage, where they wait beside the other runs.
    """

    def __init__(self, options: Options, plan: Plan, clean: History, *, jobs: int = 1) -> None:
        self._is_concurrent = jobs > 1
        self._begins_with_long = jobs >= _JOBS_FOR_LONG_FAULTS
        self._is_consumer = is_consumer(options, clean)
        # After each exit, a consumer may wait for a lease. In separate runs, those waits overlap.
        self._overlaps_leases = self._is_concurrent and self._is_consumer
        self.expected: list[Schedule] = []
        self._options = options
        self._plan = plan
        self._clean = clean
        self._record = Record(clean, plan.places, restarts=options.is_restarted)
        self.leaders: dict[Injection, Injection] = {}
        self._entangled: set[Injection] = set()
        self._wrong: set[Place] = set()
        self._open = dict(plan.own)
        self._planned: list[Injection] = []
        self.combinations = [Group(cells, Purpose.COMBINATION) for cells in plan.combinations()]

    def __iter__(self) -> Iterator[Stage]:
        options = self._options
        if options.has_small_plan:  # nothing about its runner is left to learn
            yield self._rest()
            if any(statement.sees_data for statement in self._clean.statements):  # only then does it matter what lags
                yield Stage(self._cells(lambda cell: False))
            return
        if options.runs_every_cell:
            yield self._rest()
            if not (options.faults or options.positions or options.statements or options.schedule):
                yield Stage(self._second_errors())
            return
        yield self._first_faults()
        yield self._leading_faults()
        yield Stage(self._chained_probes(), _are_probes)
        self._expect(has_probes=False)
        yield Stage(self._other_probes(), _are_probes)
        yield Stage(self._comparisons(), _are_probes)
        yield self._other_faults()
        yield self._stalls()
        yield self._rest()
        yield self._single_runs()

    def _first_faults(self) -> Stage:
        """Probes are placed by site, and a site includes the reaction to a closed connection, so that is awaited."""
        groups = self._cells(lambda cell: self._is_first(cell) or self._waits_beside_others(cell))
        self._expect(has_probes=True)
        return Stage(groups, lambda group: not (group.is_delay or group.is_long or _may_await_lease(group.cells[0])))

    def _leading_faults(self) -> Stage:
        groups = self._cells(_is_leading)
        self._expect(has_probes=True)
        return Stage(groups)

    def _other_faults(self) -> Stage:
        groups = [*self._whole_outages(), *self._cells(lambda cell: not _is_put_off(cell))]
        self._expect(has_probes=False)
        return Stage(groups)

    def _stalls(self) -> Stage:
        return Stage(self._cells(lambda cell: cell.fault.name in (_STALL, _LONG_STALL)))

    def _rest(self) -> Stage:
        self.expected = []
        groups = [*self._cells(lambda cell: True), *self.combinations]
        if self._is_concurrent and not (self._options.runs_every_cell or self._options.has_small_plan):
            groups += self._second_errors()  # the probes have shown most, and the last runs may take long
        return Stage(groups, awaits_all=not self._options.runs_every_cell)

    def _single_runs(self) -> Stage:
        """No cell is open by now. `_cells` adds those that the last sweeps have entangled."""
        return Stage([*self._cells(lambda cell: False), *self._second_errors()])

    def _second_errors(self) -> list[Group]:
        schedules = second_errors(self._plan.own, self._clean, self._record)
        groups = [Group(cells, Purpose.COMBINATION) for cells in schedules if cells[0].place not in self._wrong]
        groups = [group for group in groups if group not in self.combinations]
        self.combinations += groups
        return groups

    def _is_first(self, cell: Injection) -> bool:
        """Return True for a cell of the first stage.

        These find most wrong places, and the sites. A swap is the riskiest statement, so it waits for no probe.
        """
        if cell.fault.name in ("lost-response", "lag", "lost-request") or cell.fault.adds_client:
            return True
        if (self._clean.traffic.services or self._options.driver) and cell.fault.name in _FIRST_WITH_A_SOURCE:
            return True
        if self._is_consumer and cell.fault.name == "too-many-parts-outage":
            return True  # a broker's limit on deliveries loses rows, which would otherwise show after all its leases
        return cell.fault.name in LIKELY and self._clean.statements[cell.statement - 1].is_swap

    def _waits_beside_others(self, cell: Injection) -> bool:
        """Long waits begin early. No reaction could make a cell with a lease alike, so none is run in vain."""
        if cell.fault.is_long:
            return self._begins_with_long
        if _is_delay(cell):
            return self._is_concurrent
        return self._overlaps_leases and _may_await_lease(cell)

    def add(
        self,
        purpose: Purpose,
        decisions: list[Decision],
        reactions: dict[Injection, Reaction],
        entangled: set[Injection],
    ) -> None:
        """`entangled` are the cells of sweeps in which one fault may have changed what another did."""
        self._record.add(reactions)
        self._entangled |= entangled
        for decision in decisions:
            if decision.verdict.exit_code == 1 and len(decision.cells) == 1:
                self._wrong.add(decision.cells[0].place)
            if purpose is Purpose.PROBES:
                self._planned += decision.cells

    def _expect(self, *, has_probes: bool) -> None:
        """Most programs need one group for each point and effect. With threads, each fault needs about one."""
        kinds: dict[Hashable, Schedule] = {}
        has_threads = self._clean.is_concurrent()
        for fault, cells in self._open.items():
            if fault.is_long:
                kinds.update((cell, (cell,)) for cell in cells)
                continue
            kind = fault if has_threads else (fault.point, fault.effect, fault.lasts, fault.is_late)
            kinds[kind] = max(kinds.get(kind, ()), tuple(cells), key=len)
        self.expected = [*filter(None, kinds.values()), *(group.cells for group in self.combinations)]
        if has_probes:
            self.expected += map(tuple, self._probes(with_outages=False).values())

    def _cells(self, is_due: Callable[[Injection], bool]) -> list[Group]:
        """Plan the due cells that no earlier one predicts, and the single runs that sweeps call for."""
        groups = [Group((cell,)) for cell in self._plan.also_alone(self._entangled)]
        self._entangled.clear()
        first, probed = {self._key(cell): cell for cell in reversed(self._planned)}, set(self._planned)
        for fault, waiting in self._open.items():
            cells, self._open[fault] = [], list(filterfalse(is_due, waiting))
            # Of alike places, the last has the most at stake.
            for cell in (cell for cell in reversed(waiting) if is_due(cell) and cell not in probed):
                if (leader := first.setdefault(self._key(cell), cell)) is cell:
                    cells.append(cell)
                else:
                    self.leaders[cell] = leader
            self._planned += cells
            groups += map(Group, self._plan.groups(cells[::-1], self._wrong))
        return groups

    def _key(self, cell: Injection) -> Hashable:
        if self._options.runs_every_cell or self._options.has_small_plan:
            return cell
        return self._record.outcome_key(cell) or cell

    def _chained_probes(self) -> list[Group]:
        """Group the probes so that one run tries several at each place.

        A program that exits at a probe gets the next one at that place after its restart, in the same run. So many
        failures in a row must not exceed an outage.
        """
        places, threaded = self._by_threads(self._probes(with_outages=False))
        probes = [cells[: self._options.outage_attempts] for cells in places if not self._overlaps_leases]
        chunks = (probes[start : start + _PLACES_PER_CHAIN] for start in range(0, len(probes), _PLACES_PER_CHAIN))
        chains = [tuple(cell for cells in chunk for cell in cells) for chunk in chunks]
        return [Group(cells, Purpose.PROBES) for cells in (*chains, *self._rounds_of_one_thread(threaded))]

    def _rounds_of_one_thread(self, places: list[list[Injection]]) -> Iterator[Schedule]:
        """Let the probes of batches that follow one another share a run. Each is retried before the next is sent."""
        loops: dict[tuple[str, str], list[list[Injection]]] = defaultdict(list)
        for cells in places:
            loops[cells[0].shape, cells[0].table].append(cells)
        for loop, batches in loops.items():
            if len(batches) > 1 and loop not in self._plan.places.parallel_loops:
                yield from (tuple(filter(None, cells)) for cells in zip_longest(*batches))

    def _other_probes(self) -> list[Group]:
        """Outages come last. They take longest, and a single error explains a finding better.

        Among threads, a run has one probe, so that whatever the program does is its reaction to that one.
        """
        places, threaded = self._by_threads(self._probes(with_outages=True))
        places.append([cell for cells in threaded for cell in cells])
        outages_first = (sorted(cells, key=lambda cell: not cell.fault.lasts) for cells in places)
        rounds = reversed(list(zip_longest(*outages_first)))
        return [Group(tuple(sorted(filter(None, cells), key=_place)), Purpose.PROBES) for cells in rounds]

    def _comparisons(self) -> list[Group]:
        """Send each error to all remaining places of threads at once, to see which of them react as their site."""
        record, groups = self._record, []
        for fault, cells in self._open.items():
            probes = (cell for cell in cells if record.is_probe(cell) and record.is_threaded(cell))
            unknown = tuple(cell for cell in probes if record.outcome_key(cell) is None)
            if not fault.lasts and any(map(record.is_traceable, unknown)):
                groups.append(Group(unknown, Purpose.PROBES))
        return groups

    def _by_threads(
        self, probes: dict[Place, list[Injection]]
    ) -> tuple[list[list[Injection]], list[list[Injection]]]:
        """Return the probes of each place where the program has one thread, and of each where it has several."""
        sequential = [cells for cells in probes.values() if not self._record.is_threaded(cells[0])]
        return sequential, [cells for cells in probes.values() if self._record.is_threaded(cells[0])]

    def _probes(self, *, with_outages: bool) -> dict[Place, list[Injection]]:
        """Spread the signals that a site has not received over its places."""
        record = self._record
        wanted: dict[tuple[Hashable, Signal], list[Injection]] = defaultdict(list)
        unknown = [cell for cells in self._open.values() for cell in cells if record.needs_probe(cell)]
        shown_by_outage = {
            (cell.place, cell.fault.error)
            for cell in unknown
            if cell.fault.lasts and record.retry_in_last_batch(cell)
        }
        for cell in unknown:
            is_wanted = with_outages if cell.fault.lasts else (cell.place, cell.fault.error) not in shown_by_outage
            if is_wanted:
                wanted[record.site(cell), record.signal(cell)].append(cell)
        probes: dict[Place, list[Injection]] = defaultdict(list)
        for (_, signal), cells in wanted.items():
            choices = cells
            if len(cells) > 1 and not signal.lasts:
                # At the first batch, starting over looks like a retry. That place is left to the outages.
                choices = list(reversed(cells[1:]))[:_PLACES_PER_SITE]
            cell = min(choices, key=lambda cell: len(probes[cell.place]))
            probes[cell.place].append(cell)
        return {place: cells for place, cells in sorted(probes.items()) if cells}

    def _whole_outages(self) -> list[Group]:
        """Choose one outage for each shape of insert that runs to its end.

        An outage usually ends early if the program only exits. The whole one shows that the program keeps no count
        across restarts. A chain of probes has already shown that if every error of a server ends the program at once.
        """
        record, outages = self._record, defaultdict(list)
        for cell in (cell for cells in self._plan.own.values() for cell in cells):
            if cell.fault.lasts and cell.position and record.is_probe(cell):
                outages[cell.shape, cell.table].append(cell)
        groups = []
        for cells in outages.values():
            only_exits = all(record.only_exits(cell) for cell in cells if cell.fault.ends_query)
            is_shown = only_exits and not self._overlaps_leases  # a consumer gets no chains
            sample = next(filter(record.exits, cells), None)
            if record.is_threaded(cells[0]) and all(record.outcome_key(cell) is None for cell in cells):
                sample = cells[0]  # nothing shows whether the program exits
            if sample and not is_shown:
                groups.append(Group((sample,), Purpose.WHOLE_OUTAGE))
        return groups


def _place(cell: Injection) -> Place:
    return cell.place


def _is_leading(cell: Injection) -> bool:
    """Return True for a cell of a `LEADING` fault.

    An uncertain part in a later partition is left out: it is usually alike to another cell, once the first has run.
    """
    return cell.fault.name in LEADING and not (cell.skip and cell.fault.leaves_uncertain_part)


def _is_delay(cell: Injection) -> bool:
    return cell.fault.effect is Effect.DELAY


def _is_put_off(cell: Injection) -> bool:
    return cell.fault.is_long or cell.fault.name in (_STALL, _SLOW_RESPONSE)


def _may_await_lease(cell: Injection) -> bool:
    return cell.fault.ends_program or cell.fault.hits_source


def _are_probes(group: Group) -> bool:
    return group.purpose is Purpose.PROBES
