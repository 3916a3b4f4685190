"""The in-memory set of accepted identities."""

from __future__ import annotations

from collections import OrderedDict
from operator import itemgetter


class WindowMemory:
    """Identities and their acceptance times in milliseconds. Lookups neither expire nor refresh them."""

    def __init__(self) -> None:
        self._accepted_at: OrderedDict[str, float] = OrderedDict()
        self._latest: float | None = None
        self._in_order = True

    def __len__(self) -> int:
        return len(self._accepted_at)

    def __contains__(self, identity: str) -> bool:
        return identity in self._accepted_at

    def remember(self, identity: str, at_ms: float) -> None:
        """Hold an identity that is not held yet."""
        if self._latest is not None and at_ms < self._latest:
            self._in_order = False  # the clock was set back
        self._latest = at_ms
        self._accepted_at[identity] = at_ms

    def discard(self, identity: str) -> None:
        """Remove an identity if it is present."""
        self._accepted_at.pop(identity, None)

    def forget_before(self, at_ms: float) -> None:
        """Remove the identities accepted before `at_ms`."""
        if not self._in_order:
            self._accepted_at = OrderedDict(sorted(self._accepted_at.items(), key=itemgetter(1)))
            self._latest = next(reversed(self._accepted_at.values()), None)
            self._in_order = True
        while self._accepted_at:
            oldest = next(iter(self._accepted_at))
            if self._accepted_at[oldest] >= at_ms:
                return
            del self._accepted_at[oldest]
