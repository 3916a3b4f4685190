"""When the definitions of a server last changed, for `metadata_modification_time`."""

from __future__ import annotations

from collections.abc import Iterable

from replica.api.commands import Definition


class DefinitionTimes:
    """The catalog stores no times, so after a restart every definition counts as new."""

    def __init__(self) -> None:
        self._seen: dict[tuple[str, str], tuple[Definition, int]] = {}

    def update(self, definitions: Iterable[Definition], now: float) -> dict[tuple[str, str], int]:
        """Give the time `now` to the definitions that changed since the last call, and return all times by name."""
        earlier, self._seen = self._seen, {}
        for each in definitions:
            name = (each.database, each.table)
            old = earlier.get(name)
            self._seen[name] = old if old and (old[0] is each or old[0] == each) else (each, int(now))
        return {name: time for name, (_, time) in self._seen.items()}
