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


def places(fault, clean, again=None, *, is_daemon=True):
    turns = Turns(clean, again or clean, is_daemon=is_daemon)
    return [(turn.after, turn.number) for turn in turns.of(FAULTS[fault])]


def test_each_turn_is_a_place():
    clean = traffic("LRANGE | LTRIM LRANGE | LTRIM !")
    assert places("source-lost-request", clean) == [(0, 1), (1, 1), (1, 2), (2, 1), (2, 2)]
    assert places("source-lost-reply", clean) == [(0, 1), (1, 1), (1, 2), (2, 1)]


@pytest.mark.parametrize(("again", "regular"), [("XREAD | XREAD XREAD", {"source"}), ("PING XREAD | XREAD", set())])
def test_only_the_last_polls_of_a_regular_service_vary(again, regular):
    assert Turns(traffic("XREAD | XREAD"), traffic(again), is_daemon=True).regular == regular


@pytest.mark.parametrize(
    ("clean", "again", "is_daemon"),
    [
        (traffic("SELECT | UPDATE"), traffic("PING SELECT | UPDATE"), True),
        (traffic("SELECT | UPDATE", is_concurrent=True), None, True),
        (traffic("? | ?", is_concurrent=True), None, False),
    ],
    ids=["a health check", "threads", "a job under TLS"],
)
def test_turns_that_vary_still_include_the_first_read(clean, again, is_daemon):
    assert places("source-lost-request", clean, again, is_daemon=is_daemon) == [(0, 1), (1, 1)]


def test_the_places_of_a_session_follow_the_inserts():
    clean = traffic("? | ? ? | ?", is_concurrent=True)
    assert places("source-lost-request", clean) == [(1, 0), (1, 1), (2, 0), (2, 1)]
    assert places("source-lost-reply", clean) == [(1, 1), (2, 1)]
    assert places("source-outage", clean) == [(1, 0), (2, 0)]


def test_a_service_that_only_one_run_uses_has_no_places():
    assert places("source-outage", traffic("GET |"), History()) == []
