"""What the rest of the project may ask of the SQL engine.

Every call blocks, so a server makes it from a worker. Text is UTF-8, with other bytes as lone surrogates.
"""

from __future__ import annotations

from collections.abc import Generator, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Protocol

PRIVATE_MARK = "@chsim"
"""Follows a name that stands in for another in the engine, with an optional number. Errors omit it."""

REFUSAL_MARK = "<only declared>"
"""Encloses the message of a `throwIf` that the model has put in a definition. The error becomes OnlyDeclared."""


@dataclass(frozen=True, slots=True)
class Limits:
    """Bounds on one query. The engine as a whole may use twice `memory_bytes`.

    `mirror_bytes` bounds the tables that stay in the engine, on disk or in memory, after their queries have ended.
    """

    seconds: int = 600
    memory_bytes: int = 4 * 2**30
    mirror_bytes: int = 2 * 2**30


@dataclass(frozen=True, slots=True)
class Output:
    """Formatted result data, with the number of result rows and what the engine read to produce them."""

    data: bytes
    rows: int = 0
    read_rows: int = 0
    read_bytes: int = 0

    @property
    def text(self) -> str:
        return self.data.decode("utf-8", "surrogateescape")


class Connection(Protocol):
    """A session with its own settings and temporary tables. Methods raise the engine's ClickHouseError.

    `params` are the values of `{name:Type}` placeholders, escaped as in TabSeparated.
    """

    def query(self, sql: str, format: str = "TabSeparated", params: Mapping[str, str] | None = None) -> Output:
        """Run a statement and return all of its output."""
        ...

    def stream(self, sql: str, format: str) -> Generator[Output]:
        """Run a SELECT and yield each block as a complete document of the format, with any header repeated.

        After an unfinished stream the connection is unusable.
        """
        ...

    def load(self, insert: str, format: str, chunks: Iterable[bytes | memoryview]) -> int:
        """Run `INSERT INTO table [(columns)]` with the chunks as its data, and return the number of rows.

        The table must keep every row: one that combines rows on insert makes this raise IncorrectData.
        """
        ...

    def link(self, parts: Mapping[str, str]) -> list[tuple[int, int]]:
        """Make each key a folder of hard links to the part that is its value. Return the parts' rows and bytes.

        Paths are relative to the engine's scratch folder. A part that does not exist has no rows.
        """
        ...

    def set_part_uuid(self, folder: str, uuid: str) -> None:
        """Give a folder that `link` has made the UUID that `_part_uuid` shows."""
        ...

    def remove(self, folders: Sequence[str]) -> None:
        """Remove folders that `link` has made."""
        ...

    def set(self, settings: Mapping[str, str]) -> None:
        """Change settings for the rest of the session."""
        ...

    def cancel(self) -> None:
        """From another thread, make the running call and all later ones raise QueryWasCancelled."""
        ...
