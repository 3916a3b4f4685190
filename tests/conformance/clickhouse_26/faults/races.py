"""The races that repeated runs of ClickHouse have shown. No other cell has several outcomes in the recording."""

import re
from dataclasses import dataclass


@dataclass(frozen=True)
class Race:
    """ClickHouse answers a statement with any of `errors`, in the cells that match a regular expression."""

    cells: str
    errors: tuple[int, ...]
    reason: str


RACES = (
    Race(
        r"(add-column|drop|drop-two|truncate|replace|move|attach-from|merge)"
        r"/(u\.)?(pull|apply|part|unregister|done)/.*",
        (999, 341),
        "The statement waits for its log entry when the session ends. It gets 999 if its own request fails first, "
        "and rarely 341, if it first sees that the table has become read-only.",
    ),
)


def racing_errors(cell, error):
    """Return the errors that ClickHouse may return in place of this one, including itself."""
    for race in RACES:
        if error in race.errors and re.fullmatch(race.cells, str(cell)):
            return race.errors
    return (error,)
