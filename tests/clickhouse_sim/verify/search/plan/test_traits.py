"""A run needs no variants if the program only resent its insert, and cannot have learned what was stored."""

from dataclasses import replace

import pytest

from clickhouse_sim.verify.search.plan.traits import Traits
from clickhouse_sim.verify.statements.description import facts_of
from replica.api.errors import ClickHouseError
from tests.clickhouse_sim.verify.constructed import verified


@pytest.fixture
def runs(monkeypatch, no_clock_tick):
    """Two equal runs: a read, an insert that loses its response, its retry and another read."""

    async def program(session):
        await session.version()
        try:
            await session.insert("events", [1], "token")
        except ClickHouseError:
            await session.insert("events", [1], "token")
        await session.version()

    return [verified(monkeypatch, program, faults=("lost-response",))[1][0] for _ in range(2)]


def is_resent(usual, seen, *, has_threads):
    traits = Traits(usual, usual)
    traits.is_concurrent = has_threads
    return traits.is_resent(seen)


@pytest.mark.parametrize(("table", "is_idle"), [("columns", True), ("parts", False), ("tables", False)])
def test_a_row_count_from_a_system_table_can_show_what_was_stored(runs, table, is_idle):
    read = runs[1].history.statements[-1]
    read.facts, read.reads_catalog = facts_of(f"SELECT * FROM system.{table}"), True
    assert is_resent(*runs, has_threads=False) is is_idle


@pytest.mark.parametrize(
    ("tokens", "has_threads", "expected"), [("aa", True, True), ("ab", True, False), ("aa", False, False)]
)
def test_the_random_tokens_of_threads_are_only_counted(runs, tokens, has_threads, expected):
    for attempt, token in zip(runs[1].attempts, tokens, strict=True):
        attempt.options = replace(attempt.options, insert_deduplication_token=token)
    assert is_resent(*runs, has_threads=has_threads) is expected


@pytest.mark.parametrize("has_threads", [True, False])
def test_a_running_query_id_is_harmless_only_among_threads(runs, has_threads):
    retry = runs[1].history.statements[2]
    retry.error = retry.refusal = "QUERY_WITH_SAME_ID_IS_ALREADY_RUNNING"
    assert is_resent(*runs, has_threads=has_threads) is has_threads


@pytest.mark.parametrize("has_threads", [True, False])
def test_an_earlier_read_may_have_seen_another_threads_insert(runs, has_threads):
    runs[1].history.statements[0].reads.add("default.events")
    assert is_resent(*runs, has_threads=has_threads) is not has_threads


@pytest.mark.parametrize("has_threads", [True, False])
def test_only_threads_need_no_second_look_after_a_lost_response(runs, has_threads):
    traits = Traits(runs[0], runs[0])
    traits.is_concurrent = has_threads
    assert traits.has_nothing_to_repair(runs[1]) is has_threads


def test_threads_that_share_a_flush_get_their_variants(runs):
    assert is_resent(*runs, has_threads=True)
    runs[1].attempts[0].flushed_with = tuple(runs[1].attempts)
    assert not is_resent(*runs, has_threads=True)
