"""The time limit of a seed."""

import time

import pytest

from tests.remedies.outcomes import Outcome, Result
from tests.remedies.workers import results_of

pytestmark = pytest.mark.slow


def sleep_for(seed):
    time.sleep(seed)
    return Result(seed)


def test_a_seed_that_exceeds_the_limit_is_wrong_and_the_next_one_runs():
    late, following = results_of(sleep_for, [300, 0], jobs=1, limit=10)
    assert (late.seed, late.outcome, late.reason) == (300, Outcome.OTHER_WRONG, "time limit: no result in 10 s")
    assert (following.seed, following.outcome) == (0, Outcome.HEALED)
