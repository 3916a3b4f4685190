"""How long asynchronous inserts wait for others, as AsynchronousInsertQueue.cpp of ClickHouse has it."""

from __future__ import annotations

import math
from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from replica.api.commands import InsertOptions
from replica.api.errors import InvalidSettingValue
from replica.replication.async_insert.busy_timeout import BusyTimeout, require_usable

OPTIONS = InsertOptions(async_insert=True)
FIXED = replace(OPTIONS, async_insert_use_adaptive_busy_timeout=False)


def known(milliseconds: int, last_insert: float = 10.0, flushes: tuple[float, ...] = (1.0, 9.0)) -> BusyTimeout:
    """One that has seen an insert and two flushes."""
    return BusyTimeout(milliseconds, last_insert, flushes)


def after(timeout: BusyTimeout, seconds: float, **changed: object) -> int:
    """Its milliseconds after an insert so long after the last one."""
    assert timeout.last_insert is not None
    options = replace(OPTIONS, **changed)  # type: ignore[arg-type]
    return timeout.after_insert(options, timeout.last_insert + seconds).milliseconds


def test_without_adapting_it_is_the_longest_time() -> None:
    assert BusyTimeout().after_insert(FIXED, 1.0).milliseconds == 200
    assert known(50).after_insert(FIXED, 10.001).milliseconds == 200
    assert not known(50).is_overdue(FIXED, 100.0)


def test_it_begins_with_the_shortest_time_until_two_flushes_are_known() -> None:
    timeout = BusyTimeout()
    for number in range(5):
        timeout = timeout.after_insert(OPTIONS, number / 1000)
        assert timeout.milliseconds == 50
    timeout = timeout.after_flush(0.1)
    assert timeout.after_insert(OPTIONS, 0.01).milliseconds == 50
    assert timeout.after_flush(0.2).after_insert(OPTIONS, 0.01).milliseconds == 60


def test_an_insert_within_the_shortest_time_makes_it_longer() -> None:
    assert after(known(50), 0.049) == 60
    assert after(known(58), 0.049) == 69, "69.6, and parts of a millisecond do not count"
    assert after(known(199), 0.01) == 200, "never longer than the longest time"
    assert after(known(50), 0.01, async_insert_busy_timeout_increase_rate=1.0) == 100
    assert after(known(50), 0.01, async_insert_busy_timeout_increase_rate=0.001) == 51, "by one at least"
    assert after(known(50), 0.01, async_insert_busy_timeout_increase_rate=1.7e308) == 200


def test_an_insert_that_comes_neither_soon_nor_late_leaves_it_as_it_is() -> None:
    assert after(known(120), 0.05) == 120
    assert after(known(120), 0.1) == 120, "100 ms is what it would become"


def test_a_pause_makes_it_shorter() -> None:
    assert after(known(120), 0.101) == 100
    assert after(known(127), 0.2) == 105, "105.8"
    assert after(known(55), 0.2) == 50, "never shorter than the shortest time"
    assert after(known(120), 0.2, async_insert_busy_timeout_decrease_rate=1.0) == 60
    assert after(known(120), 0.2, async_insert_busy_timeout_decrease_rate=1e-17) == 119, "by one at least"


def test_a_pause_counts_only_if_the_last_two_flushes_were_as_far_apart() -> None:
    assert after(known(120, flushes=(9.0, 9.1)), 5.0) == 120
    assert after(known(120, flushes=(9.0, 9.11)), 5.0) == 100


def test_each_insert_brings_its_own_limits() -> None:
    assert after(known(200), 0.06, async_insert_busy_timeout_max_ms=80) == 80
    assert after(known(50), 0.2, async_insert_busy_timeout_min_ms=90) == 90
    assert after(known(50), 0.2, async_insert_busy_timeout_min_ms=900, async_insert_busy_timeout_max_ms=30) == 30
    assert after(known(1), 0.2, async_insert_busy_timeout_min_ms=0) == 1


def test_only_the_last_two_flushes_are_known() -> None:
    assert BusyTimeout().after_flush(1.0).after_flush(2.0).after_flush(3.0).flushes == (2.0, 3.0)


def test_after_a_pause_longer_than_the_longest_time_an_insert_waits_for_nobody() -> None:
    assert known(50).is_overdue(OPTIONS, 10.201)
    assert not known(50).is_overdue(OPTIONS, 10.2)
    assert not known(50, flushes=(9.0, 9.2)).is_overdue(OPTIONS, 11.0)
    assert not known(50, flushes=(9.0,)).is_overdue(OPTIONS, 11.0)
    assert not BusyTimeout(flushes=(1.0, 9.0)).is_overdue(OPTIONS, 11.0)


@given(
    st.lists(st.tuples(st.floats(0, 2), st.booleans()), max_size=40),
    st.integers(0, 500),
    st.integers(1, 500),
    st.floats(1e-9, 1.7e308),
    st.floats(1e-9, 1.7e308),
)
def test_it_stays_within_its_limits(
    steps: list[tuple[float, bool]], shortest: int, longest: int, increase: float, decrease: float
) -> None:
    options = replace(
        OPTIONS,
        async_insert_busy_timeout_min_ms=shortest,
        async_insert_busy_timeout_max_ms=longest,
        async_insert_busy_timeout_increase_rate=increase,
        async_insert_busy_timeout_decrease_rate=decrease,
    )
    timeout, now = BusyTimeout(), 0.0
    for seconds, flushes in steps:
        now += seconds
        timeout = timeout.after_insert(options, now)
        assert min(max(shortest, 1), longest) <= timeout.milliseconds <= longest
        if flushes:
            timeout = timeout.after_flush(now)


@pytest.mark.parametrize("rate", [0.0, -0.2, math.nan, math.inf])
@pytest.mark.parametrize(
    "name", ["async_insert_busy_timeout_increase_rate", "async_insert_busy_timeout_decrease_rate"]
)
def test_rates_are_positive_where_they_count(name: str, rate: float) -> None:
    with pytest.raises(InvalidSettingValue, match=name):
        require_usable(replace(OPTIONS, **{name: rate}))
    require_usable(replace(FIXED, **{name: rate}))


def test_the_longest_time_is_never_zero() -> None:
    for options in (OPTIONS, FIXED):
        require_usable(options)
        with pytest.raises(InvalidSettingValue, match="async_insert_busy_timeout_max_ms"):
            require_usable(replace(options, async_insert_busy_timeout_max_ms=0))
