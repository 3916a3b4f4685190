"""Refreshable materialized views."""

from __future__ import annotations

from dataclasses import dataclass, field
from enum import StrEnum

from replica.api.commands.tables import CreateView


@dataclass(frozen=True, slots=True)
class Interval:
    months: int = 0
    seconds: int = 0


@dataclass(frozen=True, slots=True)
class Refresh:
    """A REFRESH clause: its `text`, and what it says. Without `is_every`, the period is that of AFTER."""

    text: str
    is_every: bool
    period: Interval
    offset: Interval = Interval()
    spread: Interval = Interval()
    depends_on: tuple[tuple[str, str], ...] = ()
    append: bool = False
    refresh_retries: int = 2
    refresh_retry_initial_backoff_ms: int = 100
    refresh_retry_max_backoff_ms: int = 60_000


@dataclass(frozen=True, slots=True)
class CreateRefreshableView(CreateView):
    """A view whose SELECT runs on a schedule. With `empty`, which is not stored, it does not also run at once.

    No insert triggers it, so it has no source: a given one becomes the first of the `joined` tables.
    """

    refresh: Refresh = field(kw_only=True)
    empty: bool = field(default=False, kw_only=True)

    @property
    def no_source(self) -> tuple[str, str]:
        """A name that the SELECT does not read, for `QueryEngine.select`."""
        return self.database, f".source.{self.uuid}"

    def __post_init__(self) -> None:
        if self.source_table:
            object.__setattr__(self, "joined", ((self.source_database, self.source_table), *self.joined))
        object.__setattr__(self, "source_database", "")
        object.__setattr__(self, "source_table", "")


@dataclass(frozen=True, slots=True)
class ModifyRefresh:
    """ALTER TABLE … MODIFY REFRESH, which replaces the whole clause; no rows."""

    database: str
    table: str
    refresh: Refresh


class ViewAction(StrEnum):
    """STOP and CANCEL interrupt a running refresh, and PAUSE lets it finish."""

    REFRESH = "REFRESH"
    WAIT = "WAIT"
    STOP = "STOP"
    PAUSE = "PAUSE"
    START = "START"
    CANCEL = "CANCEL"


@dataclass(frozen=True, slots=True)
class ControlView:
    """SYSTEM … VIEW on this server, or SYSTEM … VIEWS if `table` is empty; no rows."""

    action: ViewAction
    database: str = ""
    table: str = ""
