"""The turns with another service at which faults fire."""

import pytest

from clickhouse_sim.faults.catalog import FAULTS
from clickhouse_sim.verify.history.statements import History
from clickhouse_sim.verify.plan.turns import Turns
from tests.clickhouse_sim.verify.test_stop_condition import write


def traffic(script, *, is_concurrent=False):
    """`|` is an insert, `?` a request that cannot be read, and `!` one without a reply."""
    history = History()
    history.traffic.services["source"] = ""
    history.traffic.concurrent.update(["source"] if is_concurrent else [])
    for word in script.split():
        if word == "|":
            history.statements.append(insert := write(0))
            insert.number = len(history.statements)
        else:
            exchange = history.traffic.add("source", len(history.statements), 0, word.strip("?!"), 10)
            exchange.has_reply = word != "!"
    return history


def places(fault, clean, again=None):
    return [(turn.after, turn.number) for turn in Turns(clean, again or clean).of(FAULTS[fault])]


def test_each_turn_of_a_regular_service_is_a_place():
    clean = traffic("LRANGE | LTRIM LRANGE | LTRIM !")
    assert places("source-lost-request", clean) == [(0, 1), (1, 1), (1, 2), (2, 1), (2, 2)]
    assert places("source-lost-reply", clean) == [(0, 1), (1, 1), (1, 2), (2, 1)]


def test_the_last_polls_of_a_daemon_do_not_make_its_service_irregular():
    assert Turns(traffic("XREAD | XREAD"), traffic("XREAD | XREAD XREAD")).regular == {"source"}


@pytest.mark.parametrize(
    ("clean", "again"),
    [(traffic("? ? | ? ? | ?"), traffic("? | ? ? | ?")), (traffic("? | ? ? | ?", is_concurrent=True), None)],
    ids=["other counts", "background requests"],
)
def test_the_places_of_a_varying_service_follow_the_inserts(clean, again):
    assert places("source-lost-request", clean, again) == [(1, 0), (1, 1), (2, 0), (2, 1)]
    assert places("source-lost-reply", clean, again) == [(1, 1), (2, 1)]
    assert places("source-outage", clean, again) == [(1, 0), (2, 0)]


def test_a_varying_service_with_known_commands_is_also_killed_between_them():
    clean = traffic("GET | SET INCR GET |", is_concurrent=True)
    assert places("kill-program-before-source-request", clean) == [(1, 2), (1, 3)]
    assert (clean.traffic.has_session(), traffic("? |", is_concurrent=True).traffic.has_session()) == (False, True)


def test_a_service_that_only_one_run_uses_has_no_places():
    assert places("source-outage", traffic("GET |"), History()) == []
