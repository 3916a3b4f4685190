"""The coverage table and its sweeps, without a program or a cluster."""

import random

import pyarrow as pa
import pytest

from clickhouse_sim.faults.catalog import FAULTS, Kind
from clickhouse_sim.verify.coverage import GAPS, Cells, Verdict, verdict_of
from clickhouse_sim.verify.history.attempts import Attempt
from clickhouse_sim.verify.history.places import Cursor, Places
from clickhouse_sim.verify.history.schedule import Injection
from clickhouse_sim.verify.history.statements import History
from clickhouse_sim.verify.search.plan.sweeps import Tried, cover, unmasked
from replica.api.commands import InsertOptions

RIGHT, LOST, OPEN = Verdict.EXACTLY_ONCE, Verdict.LOST, Verdict.INCONCLUSIVE
SURVIVED = Cells("lost-request", RIGHT, inserts=(1,))


@pytest.mark.parametrize(
    ("table", "accepted", "verdict"),
    [
        ([], [], OPEN),
        ([SURVIVED], [], RIGHT),
        ([SURVIVED, Cells("outage", OPEN, "not-run")], GAPS, OPEN),
        ([SURVIVED, Cells("outage", OPEN, "timeout")], ["dead-letter"], OPEN),
        ([SURVIVED, Cells("outage", OPEN, "timeout")], ["timeout"], RIGHT),
        ([Cells("outage", OPEN, "timeout"), Cells("lag", LOST)], [], LOST),
        ([SURVIVED, Cells("outage", LOST, "timeout")], ["timeout", ""], LOST),
        ([SURVIVED, Cells("outage", Verdict.GAVE_UP, "no-restart")], ["no-restart"], RIGHT),
        ([Cells("reordered-result", RIGHT), Cells("outage", OPEN, "no-restart")], ["no-restart"], OPEN),
        ([Cells("lag", RIGHT), Cells("outage", Verdict.GAVE_UP, "no-restart")], ["no-restart"], Verdict.GAVE_UP),
    ],
)
def test_the_verdict_is_the_worst_cell_that_is_not_an_accepted_gap(table, accepted, verdict):
    assert verdict_of(table, accepted) is verdict


def cells(count, shapes=1):
    return tuple(Injection(FAULTS["lost-request"], n, n, str(n % shapes)) for n in range(1, count + 1))


def covered(planned, ends, reach=None):
    """`ends` gives the verdict and gap for the positions that fired. Return those of each position, and the runs."""
    runs, table = [], {}

    def attempt(schedule):
        runs.append(fired := schedule[:reach])
        verdict, gap = ends({cell.position for cell in fired})
        return Tried(schedule, fired, verdict, gap, lambda *_: None, shown=fired, is_finished=gap != "timeout")

    for decision in sorted(cover(planned, attempt), key=lambda decision: decision.verdict.severity):
        table |= {cell.position: (decision.verdict, decision.gap) for cell in decision.cells}
    assert len(table) == len(planned)
    return table, len(runs)


@pytest.mark.parametrize(
    ("ends", "runs"),
    [((RIGHT, ""), 1), ((LOST, ""), 2), ((OPEN, "timeout"), 2), ((Verdict.GAVE_UP, "dead-letter"), 3)],
)
def test_a_long_input_needs_no_more_runs(ends, runs):
    assert [covered(cells(count), lambda _: ends)[1] for count in (20, 1000)] == [runs, runs]


def test_a_wrong_cell_is_found_anywhere_and_never_hidden_by_a_gap():
    chance = random.Random(0)
    for _ in range(200):
        count = chance.randrange(2, 40)
        wrong, dead = chance.sample(range(1, count + 1), 2)

        def ends(fired, wrong=wrong, dead=dead):
            return (LOST, "") if wrong in fired else (OPEN, "dead-letter") if dead in fired else (RIGHT, "")

        table, _ = covered(cells(count, 3), ends, reach=chance.choice([None, 5]))
        assert [position for position, (verdict, _) in table.items() if verdict is LOST] == [wrong]
        assert table[dead][0] is OPEN


def test_wrong_rows_under_two_faults_count_but_a_gap_under_many_does_not():
    table, _ = covered(cells(8), lambda fired: (LOST, "") if {4, 5} <= fired else (RIGHT, ""))
    assert [position for position, (verdict, _) in table.items() if verdict is LOST] == [4, 5]
    table, _ = covered(cells(8), lambda fired: (OPEN, "timeout") if len(fired) > 4 else (RIGHT, ""))
    assert set(table.values()) == {(RIGHT, "")}


@pytest.mark.parametrize(
    ("repeated", "kept"),
    [
        ([(1, 1), (2, 2), (3, 3)], [1, 2, 3]),  # each is retried in place
        ([(1, 1), (2, 1), (3, 1)], [1, 2, 3]),  # each starts over
        ([(1, 1), (3, 1), (3, 2)], [1, 3]),  # the second is dropped, and the third starts over
        ([(1, 1), (2, 2), (3, 1)], [1, 3]),
    ],
)
def test_a_later_restart_masks_what_it_may_have_repaired(repeated, kept):
    places = [(faults, (place, place)) for faults, place in repeated]
    assert [cell.position for cell in unmasked(cells(3), places)] == kept


@pytest.mark.parametrize(("resumed_at", "kept"), [((1, 2, 3), [1, 2, 3]), ((1, 1, 1), [3])])
def test_any_later_restart_masks_a_late_request(resumed_at, kept):
    late = tuple(Injection(FAULTS["late-request"], place, place) for place in (1, 2, 3))
    places = [(faults, (place, place)) for faults, place in enumerate(resumed_at, start=1)]
    assert [cell.position for cell in unmasked(late, places)] == kept


def send(history, item, time=0):
    """A number is an insert with that id."""
    statement = history.add("r1", "INSERT INTO t" if isinstance(item, int) else item)
    statement.kind = Kind.INSERT if isinstance(item, int) else Kind.READ if item == "SELECT" else Kind.SYSTEM
    if statement.is_insert:
        block = pa.table({"id": [item], "loaded_at": [time]})
        history.attempts.append(Attempt(len(history.attempts) + 1, "r1", "t", InsertOptions(), block))
        statement.attempts.append(history.attempts[-1])
    return statement, next(iter(statement.attempts), None)


def test_places_are_recognized_after_retries_polls_and_a_restart():
    first, second, run = History(), History(), History()
    for item in ("SYNC", 1, "SYNC", 2, "SELECT", "SELECT", "SYNC", 3):
        send(first, item, 1), send(second, item, 2)
    cursor, found = Cursor(Places(first, second)), []
    for at, item in enumerate(("SYNC", 1, "SYNC", 1, "SYNC", 2, "SYNC", 1, "SYNC", 2, "SELECT", "SYNC", 3, 9)):
        statement, attempt = send(run, item, 3)
        found.append(cursor.follow(statement, attempt))
        statement.fault = "lost-request" if at in (1, 5) else ""
    assert [place[0] for place, is_repeated in found[:-1] if not is_repeated] == [1, 2, 3, 4, 5, 7, 8]
    assert [at for at, (_, is_repeated) in enumerate(found[:-1]) if is_repeated] == [2, 3, 6, 7, 8, 9]
    assert found[-1] is None
