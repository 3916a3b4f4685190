"""The turns with another service at which faults fire."""

import pytest

from clickhouse_sim.faults.catalog import FAULTS
from clickhouse_sim.verify.history.statements import History
from clickhouse_sim.verify.search.plan.turns import Turns
from tests.clickhouse_sim.verify.program.test_stop_condition import write


def traffic(script, *, is_concurrent=False, label=""):
    """`|` is an insert, a number the size of a request, and a path one of HTTP. With `!`, it has no reply."""
    history = History()
    history.traffic.services["source"] = ""
    history.traffic.concurrent.update(["source"] if is_concurrent else [])
    for word in script.split():
        if word == "|":
            history.statements.append(insert := write(0))
            insert.number = len(history.statements)
        else:
            size, endpoint = (99, f"GET {word}") if word.startswith("/") else (int(word.strip("!")), "")
            exchange = history.traffic.add("source", len(history.statements), 0, label, size, endpoint)
            exchange.reply_bytes = int("!" not in word)
    return history


def planned(name, clean, again=None, *, is_daemon=True):
    turns, fault = Turns(clean, again or clean, is_daemon=is_daemon), FAULTS[name]
    return [turn for turn in turns.of(fault) if turns.is_planned(fault, turn)]


def places(*arguments, **options):
    return [(turn.after, turn.number) for turn in planned(*arguments, **options)]


def test_each_turn_is_a_place():
    clean = traffic("40 | 30 40 | 21! 21!")
    assert places("source-lost-request", clean) == [(0, 1), (1, 1), (1, 2), (2, 1), (2, 2)]
    assert places("source-lost-reply", clean) == [(0, 1), (1, 1), (1, 2)]


def test_only_requests_of_http_get_error_statuses():
    assert places("source-503", traffic("/pages | 30 /pages")) == [(0, 1), (1, 2)]


def test_each_endpoint_is_sampled_on_its_own():
    assert places("source-429", traffic("/list /list /list /list /details |")) == [(0, 1), (0, 2), (0, 3), (0, 5)]


def test_a_request_is_found_by_its_size_unless_that_varies():
    steady, varying = planned("source-lost-request", traffic("| 100 300"), traffic("| 14 103 500"))
    assert [steady.resembles(size, "") for size in (14, 97, 103, 300)] == [False, True, True, False]
    assert (varying.occurrence, varying.resembles(14, "")) == (2, True)


@pytest.mark.parametrize(
    ("clean", "is_daemon", "certain"),
    [
        (traffic("40 | 30 40"), False, [False, True, False]),
        (traffic("40 | 30 40", is_concurrent=True), False, [False, False, False]),
        (traffic("/a | /a /b"), False, [True, True, True]),
        (traffic("/a | /a /b"), True, [False, True, False]),
    ],
)
def test_the_turns_at_which_a_fault_must_fire(clean, is_daemon, certain):
    turns = Turns(clean, clean, is_daemon=is_daemon)
    assert [turns.is_certain(turn) for turn in turns.of(FAULTS["source-lost-request"])] == certain


@pytest.mark.parametrize("label", ["", "CLIENT", "XACK"])
def test_of_requests_in_the_background_only_those_that_recur_are_places_whatever_their_label(label):
    clean = traffic("10 20 30 40 50 | 130 50 90 | 200 50", is_concurrent=True, label=label)
    again = traffic("10 20 30 40 50 | 50 130 | 130 50", label=label)
    assert places("source-lost-request", clean, again) == [(0, 3), (0, 4), (0, 5), (1, 1), (1, 2), (2, 1), (2, 2)]
    assert places("source-outage", clean, again) == [(1, 0), (2, 0)]
    assert len(places("source-lost-request", clean, again, is_daemon=False)) == 10


def test_a_service_that_only_one_run_uses_has_no_places():
    assert places("source-outage", traffic("40 |"), History()) == []
