"""A generated loader with its tables, and the rows that it must leave."""

from __future__ import annotations

from dataclasses import dataclass
from zlib import crc32

from tests.verdicts.loader import BATCHES, PARTS, parts_named

Row = tuple[int, str]

_STAGED = ("staging", "exchange", "replace")
_READING = ("watermark", "missing-ids")


@dataclass(frozen=True, slots=True)
class Case:
    parts: dict[str, str]

    @classmethod
    def named(cls, name: str) -> Case:
        """Raises ValueError for an unknown part, and for one that does not fit the others."""
        parts = parts_named(name)
        case = cls.fitted(parts)
        if unfit := [f"{part}={value}" for part, value in parts.items() if value != case.parts[part]]:
            raise ValueError(f"{unfit[0]} does not fit the other parts of {name}. Leave it out.")
        return case

    @classmethod
    def fitted(cls, parts: dict[str, str]) -> Case:
        """Reset the parts that have no effect, or whose effect would depend on timing."""
        flow, daemon = parts["flow"], parts["daemon"]
        reads = flow in (*_READING, "staging", "replace")
        is_unfit = {
            "scope": parts["scope"] == "step" and not reads,
            "resend": parts["retry"] in ("exit", "ignore")
            or (parts["resend"] == "missing" and flow not in ("direct", *_STAGED)),
            "result": flow != "missing-ids",
            "wait": not reads,
            "quorum": not (reads and parts["wait"].startswith("quorum")),
            "checks": not (reads or parts["resend"] == "missing") or daemon == "polling",
            "copy": flow != "staging",
            "truncate": flow not in _STAGED,
            "delete": flow != "delete-insert",
            "mode": (reads and parts["wait"].startswith("quorum"))
            or (parts["mode"] == "queued" and (flow != "direct" or daemon != "no")),
            "daemon": flow not in (_READING if daemon == "polling" else ("direct", *_READING))
            or (daemon == "polling" and parts["wait"].startswith("sync")),  # --until-idle allows only reads
            "timeout": daemon != "no",
            "table": flow == "replace" and parts["table"] == "partitioned",
        }
        reset = {part: PARTS[part][0] if is_unfit.get(part) else value for part, value in parts.items()}
        if reset == parts:
            return cls(reset)
        return cls.fitted(reset)  # a part may have had its effect only beside one that is now reset

    @property
    def name(self) -> str:
        chosen = self.parts.items()
        return ",".join(f"{part}={value}" for part, value in chosen if part == "flow" or value != PARTS[part][0])

    @property
    def imports_a_library(self) -> bool:
        """True for a third of the loaders, whose starts are then warm. It does not change what they do."""
        return crc32(self.name.encode()) % 3 == 0

    @property
    def initial_rows(self) -> dict[str, list[Row]]:
        has_old_rows = self.parts["flow"] in ("delete-insert", "exchange", "replace")
        events = {"events": [(1, "old"), (2, "old")] if has_old_rows else []}
        return events | ({"stage": []} if self.parts["flow"] in _STAGED else {})

    @property
    def right_rows(self) -> dict[str, list[Row]]:
        return self.initial_rows | {"events": [(each, "new") for batch in BATCHES for each in batch]}
