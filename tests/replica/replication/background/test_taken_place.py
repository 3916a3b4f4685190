"""What a server says about its replica's place when another session holds it."""

from __future__ import annotations

import pytest

from replica.protocol.znodes import TableZnodes
from replica.replication.background.restart import OtherSession


@pytest.mark.parametrize(
    ("now", "told"),
    [
        (100.0, "expires within 30 s"),
        (109.5, "expires within 21 s"),
        (129.9, "expires within 1 s"),
        (130.0, "after 30 s, longer than the session timeout (30 s): another server runs"),
        (500.0, "after 400 s"),
    ],
)
def test_it_counts_down_from_when_the_session_was_seen_first(now: float, told: str) -> None:
    other = OtherSession(TableZnodes("/t").replica("r1"))
    other.reason(0xA, 100.0, 30.0)
    reason = other.reason(0xA, now, 30.0)
    assert told in reason
    assert "Replica /t/replicas/r1 appears to be already active: session 0xa holds is_active" in reason


def test_another_session_counts_anew() -> None:
    other = OtherSession(TableZnodes("/t").replica("r1"))
    other.reason(0xA, 100.0, 30.0)
    assert "expires within 30 s" in other.reason(0xB, 125.0, 30.0)
