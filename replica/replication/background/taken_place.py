"""Explain why a replica stays read-only while another session holds its `is_active` znode."""

from __future__ import annotations

import math

from replica.protocol.znodes import ReplicaZnodes


class TakenPlace:
    """Tracks how long another session has held the replica's `is_active` znode.

    A killed server's session lasts until the session timeout. If the znode remains for longer, another running server
    has the same replica name.
    """

    def __init__(self, znodes: ReplicaZnodes) -> None:
        self._znodes = znodes
        self._owner = 0
        self._seen_since = 0.0

    def reason(self, owner: int, now: float, timeout_seconds: float) -> str:
        """Return why the replica is read-only, given that the session `owner` holds the znode at the time `now`."""
        if owner != self._owner:
            self._owner, self._seen_since = owner, now
        left = self._seen_since + timeout_seconds - now
        appears = f"Replica {self._znodes.root} appears to be already active: session {owner:#x} holds is_active"
        if left > 0:
            return (
                f"{appears}. If the server was killed, its session expires within {math.ceil(left)} s and this "
                "replica then starts; if another server runs under the same name, stop one of them"
            )
        return (
            f"{appears} after {math.floor(now - self._seen_since)} s, longer than the session timeout "
            f"({timeout_seconds:g} s): another server runs under the same name, stop one of them"
        )
