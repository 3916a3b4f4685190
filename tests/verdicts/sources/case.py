"""A generated loader with a source, and the rules that say whether its design is safe."""

from __future__ import annotations

from abc import ABC, abstractmethod
from dataclasses import dataclass
from typing import ClassVar, Self

from tests.verdicts.loader import parts_named
from tests.verdicts.reference import Judgement, Truth
from tests.verdicts.sources.loader import FLOWS, PARTS, TIMERS, Redis

# The second batch is short, so that it is longer if it is read again after more input has arrived.
FIRST_INPUT = (1, 2, 3, 4, 5)
MORE_INPUT = (6, 7)

_PROGRESS = {
    "outbox": ("before", "transaction", "lease"),
    "watermark": ("before", "two-steps", *TIMERS),
    "window": ("before",),
    "list": ("before",),
    "queue": (),
    "stream": ("before",),
    "offset": ("before", *TIMERS),
}
_RECOVER = {"queue": ("requeue", "none"), "stream": ("claim", "none")}


@dataclass(frozen=True)
class SourceCase(ABC):
    """A value for each of `known_parts`, which are the PARTS of a loader."""

    known_parts: ClassVar[dict[str, tuple[str, ...]]]
    parts: dict[str, str]

    @classmethod
    def named(cls, name: str) -> Self:
        """Raises ValueError for an unknown part, and for one that does not fit the others."""
        parts = parts_named(name, cls.known_parts)
        case = cls.fitted(parts)
        if unfit := [f"{part}={value}" for part, value in parts.items() if value != case.parts[part]]:
            raise ValueError(f"{unfit[0]} does not fit the other parts of {name}. Leave it out.")
        return case

    @classmethod
    @abstractmethod
    def fitted(cls, parts: dict[str, str]) -> Self:
        """Reset the parts that have no effect, or whose effect would depend on timing."""

    @property
    @abstractmethod
    def mistakes(self) -> list[str]:
        """Describe each mistake of the design by a single fault that shows it."""

    @property
    def name(self) -> str:
        chosen = [part for part, value in self.parts.items() if part == "flow" or value != self.known_parts[part][0]]
        return ",".join(f"{part}={self.parts[part]}" for part in chosen)

    @property
    def judgement(self) -> Judgement:
        if mistakes := self.mistakes:
            return Judgement(Truth.UNSAFE, mistakes[0])
        return Judgement(Truth.SAFE)

    def has(self, **wanted: str) -> bool:
        return all(self.parts[part] == value for part, value in wanted.items())

    def reset(self, part: str) -> None:
        self.parts[part] = self.known_parts[part][0]


class DatabaseCase(SourceCase):
    """A loader that reads Redis or PostgreSQL."""

    known_parts = PARTS

    @classmethod
    def fitted(cls, parts: dict[str, str]) -> DatabaseCase:
        case, flow = cls(dict(parts)), parts["flow"]
        if parts["progress"] not in _PROGRESS[flow]:
            case.reset("progress")
        if parts["recover"] not in _RECOVER.get(flow, ()):
            case.reset("recover")
        has_timer = case.parts["progress"] in TIMERS
        if case.has_lease:  # which rows share a batch depends on when the lease ends
            case.reset("table")
        if not case.uses_redis:
            case.reset("retry")
        if parts["errors"] == "empty-read" and flow != "window":
            case.reset("errors")
        if parts["errors"] == "ignore-ack" and (has_timer or (flow, parts["progress"]) == ("list", "before")):
            case.reset("errors")
        if parts["token"] == "batch" and (flow != "watermark" or has_timer):
            case.reset("token")
        return case

    @property
    def uses_redis(self) -> bool:
        return FLOWS[self.parts["flow"]][0] is Redis

    @property
    def has_lease(self) -> bool:
        return self.parts["progress"] == "lease" or self.parts["recover"] == "claim"

    @property
    def grows(self) -> bool:
        return self.parts["input"] == "growing"

    @property
    def right_ids(self) -> list[int]:
        return [*FIRST_INPUT, *MORE_INPUT] if self.grows else [*FIRST_INPUT]

    @property
    def mistakes(self) -> list[str]:
        """A design without these is safe.

        The source keeps every row until its insert has succeeded, and a row that is sent again is absorbed by a
        Replacing table, or is in an equal batch, which ClickHouse deduplicates.
        """
        # These read the unacknowledged entries by themselves, so new input cannot join them.
        repeats_batches = self.has(flow="queue", recover="own") or self.has(flow="stream", recover="own")
        rules = {
            "a kill before an insert loses a batch that is already acknowledged": self.has(progress="before"),
            "a kill after an insert has hung loses a batch that the timer has committed": self.has(
                progress="eager-timer"
            ),
            "a kill before an insert leaves pending entries that no start reads": self.has(recover="none"),
            "after a lost reply, the repeated LTRIM removes the next batch": self.has(
                flow="list", progress="after", retry="yes"
            ),
            "after a lost reply, the repeated LMOVE hides a batch, which is deleted with the next": self.has(
                recover="requeue", retry="yes"
            ),
            "after a kill between the two updates, the next batch has a used token": self.has(
                progress="two-steps", token="batch"
            ),
            "a lost request for a window moves the watermark past its rows": self.has(errors="empty-read"),
            "after a kill and more input, the last batch is longer and has a used token": self.has(
                token="batch", input="growing"
            ),
            "after a lost response, the batch is stored again under a new token": self.has(
                table="plain", token="attempt"
            ),
            "after a kill and more input, the last batch is longer and is stored again": (
                self.has(table="plain", input="growing") and not self.has(token="batch") and not repeats_batches
            ),
        }
        return [witness for witness, applies in rules.items() if applies]
