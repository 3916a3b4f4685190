import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from replica.definition.sql_engine.memo import Memo


def test_the_least_recently_used_answers_are_evicted_and_a_large_one_is_not_kept() -> None:
    memo, computed = Memo[str](8), []

    def ask(key: str) -> str:
        return memo.get(key, lambda: computed.append(key) or key, len)

    assert "".join(map(ask, [*"abcdefghaiab", "xx", "xx"])) == "abcdefghaiabxxxx"
    assert computed == [*"abcdefghib", "xx", "xx"]


def test_an_error_is_not_kept() -> None:
    memo = Memo[int](100)
    with pytest.raises(ZeroDivisionError):
        memo.get("k", lambda: 1 // 0, int)
    assert memo.get("k", lambda: 1, int) == 1


@pytest.mark.real_time
def test_threads_that_ask_together_share_one_computation() -> None:
    memo, computed, together = Memo[int](100), [], threading.Barrier(3)

    def compute() -> int:
        computed.append(sum(range(10**6)))
        return 1

    def ask(_: int) -> int:
        together.wait()
        return memo.get("k", compute, int)

    with ThreadPoolExecutor(3) as pool:
        assert (list(pool.map(ask, range(3))), len(computed)) == ([1, 1, 1], 1)
