import selectors
import socket
from types import SimpleNamespace

import pytest

from clickhouse_sim.throwaway.selector import POLL_SECONDS, PacedSelector


@pytest.mark.parametrize(
    ("elapsed", "timeout", "polls"), [(0, 0, False), (POLL_SECONDS, 0, True), (0, 1.0, True), (0, None, True)]
)
def test_only_a_busy_loop_that_has_just_polled_skips_its_sockets(elapsed, timeout, polls):
    clock, (ours, theirs) = SimpleNamespace(now=0.0), socket.socketpair()
    with ours, theirs, PacedSelector(lambda: clock.now) as selector:
        selector.register(ours, selectors.EVENT_READ)
        assert selector.select(0) == []
        theirs.send(b"request")
        clock.now = elapsed
        assert bool(selector.select(timeout)) is polls
