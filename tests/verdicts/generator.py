"""Seeded combinations of the parts of `loader.py`, and the rule that says which of them are safe.

Every loader is meant to end with `ROWS` in `events`, and with nothing in `stage`.
"""

from __future__ import annotations

import random
import sys
from collections.abc import Iterator
from dataclasses import asdict, dataclass, replace
from pathlib import Path

ROWS = [(number, "new") for number in (1, 2, 3, 4)]

# The first value is the default. A repeated value is drawn more often.
PARTS = {
    "flow": (
        "direct",
        "direct",
        "staging",  # fill `stage`, INSERT SELECT, TRUNCATE
        "staging",
        "watermark",  # insert the rows above max(id)
        "missing-ids",  # insert the rows that a SELECT does not find
        "delete-insert",  # DELETE old versions of the rows, then insert
        "merge",  # as staging, after a DELETE by a subquery on `stage`
        "exchange",  # fill `stage`, EXCHANGE, TRUNCATE
        "replace",  # the same with REPLACE PARTITION
        "update-set",  # insert, then UPDATE to a constant
        "update-append",  # insert, then UPDATE from the old value
    ),
    "batching": ("one", "one", "two", "reordered", "split"),  # the last two change batches after an error
    "retry": (*["persist"] * 6, "exit", "exit-after-3", "drop-after-3", "ignore", "trust-unknown"),
    "scope": ("statement", "statement", "step", "job"),  # what is retried; a step is a write with its sync and read
    "token": ("none", "none", "rows", "rows", "job", "attempt", "file"),  # what the token identifies
    "wait": ("none", "sync", "sync-all", "quorum2", "quorum3"),  # before a read; sync-all is ON CLUSTER
    "copy": ("ordered", "unordered"),
    "delete": ("lightweight", "awaited", "background"),
    "mode": (*["sync"] * 10, "async", "queued"),  # queued does not wait for the flush
    "table": (*["plain"] * 4, "partitioned", "replacing"),
    "routing": ("failover", "failover", "failover", "sticky", "round-robin"),
    "restart": ("no", "yes"),
    "version": ("current", "current", "current", "25.8"),
}
_OF_THE_DEPLOYMENT = ("table", "routing", "restart", "version")
_STAGED = ("staging", "merge", "exchange", "replace")
_POLLING = ("watermark", "missing-ids")


@dataclass(frozen=True, slots=True)
class Loader:
    flow: str = "direct"
    batching: str = "one"
    retry: str = "persist"
    scope: str = "statement"
    token: str = "none"
    wait: str = "none"
    copy: str = "ordered"
    delete: str = "lightweight"
    mode: str = "sync"
    table: str = "plain"
    routing: str = "failover"
    restart: str = "no"
    version: str = "current"

    @classmethod
    def named(cls, name: str) -> Loader:
        """Raises ValueError for an unknown part or value."""
        parts = {part: value for part, _, value in (each.partition("=") for each in name.split(","))}
        for part, value in parts.items():
            if value not in PARTS.get(part, ()):
                raise ValueError(f"There is no part {part}={value}. See PARTS in tests/verdicts/generator.py.")
        return cls(**parts)

    @property
    def name(self) -> str:
        parts = asdict(self).items()
        return ",".join(f"{part}={value}" for part, value in parts if part == "flow" or value != PARTS[part][0])

    @property
    def command(self) -> tuple[str, ...]:
        parts = [f"{part}={value}" for part, value in asdict(self).items() if part not in _OF_THE_DEPLOYMENT]
        return (sys.executable, "-S", "-I", str(Path(__file__).with_name("loader.py")), *parts)

    @property
    def has_stage(self) -> bool:
        return self.flow in _STAGED

    @property
    def schema(self) -> str:
        engine = "ReplicatedReplacingMergeTree" if self.table == "replacing" else "ReplicatedMergeTree"
        keys = "PARTITION BY id % 2 " * (self.table == "partitioned") + "ORDER BY id"
        tables = ("events", "stage") if self.has_stage else ("events",)
        return "".join(f"CREATE TABLE {name} (id UInt64, name String) ENGINE = {engine} {keys};\n" for name in tables)

    @property
    def may_give_up(self) -> bool:
        return self.retry.startswith("exit") and self.restart == "no"

    @property
    def _repeats_job(self) -> bool:
        return self.scope == "job" or self.restart == "yes"

    @property
    def is_safe(self) -> bool:
        """Return True if ClickHouse guarantees the right rows whenever the loader exits with 0.

        The conditions are sufficient, not necessary, and assume that no disk is lost and no block id expires.
        """
        return self._sees_every_error() and self._reads_are_fresh() and self._repeats_are_harmless()

    @property
    def is_unsafe(self) -> bool:
        """Return True for some loaders that one fault breaks in ClickHouse, even if verify's schedules miss it."""
        if self.flow == "merge" and self.delete == "background":  # the subquery can run after the TRUNCATE
            return self.table != "replacing"
        if self.flow == "staging" and self.wait == "none":  # the copy can reach a replica that is behind
            return self.routing != "sticky" and self.retry == "persist"
        return self.flow in ("exchange", "update-append") and self.retry == "persist" and self.scope != "job"

    def _sees_every_error(self) -> bool:
        """A token that several batches share drops all but the first without an error."""
        return self.retry in ("persist", "exit", "exit-after-3") and self.mode != "queued" and self.token != "file"

    def _reads_are_fresh(self) -> bool:
        """Replication is asynchronous, so a replica that reads must have been waited for."""
        if not (self.has_stage or self.flow in _POLLING) or self.flow == "exchange":  # EXCHANGE reads no rows
            return True
        if self.flow == "merge":  # every replica evaluates the subquery, which must happen before the TRUNCATE
            return self.wait == "sync-all" and self.delete != "background"
        if self.wait == "sync":  # the read must reach the same replica
            return self.scope != "statement" and self.routing != "round-robin"
        if self.wait == "quorum3":  # it does not cover the TRUNCATE of an earlier job
            return not self._repeats_job
        return self.wait == "sync-all"

    def _repeats_are_harmless(self) -> bool:
        """A statement that failed may have been executed, and so may those that are repeated with it."""
        if self.retry == "exit" and self.restart == "no":
            return True  # nothing is repeated
        if self.flow in ("exchange", "update-append"):
            return False  # not idempotent
        repeats_job = self._repeats_job
        absorbs_duplicates = self.table == "replacing" and self.flow in ("direct", "staging")
        # After an unknown status, the replica shows the part for minutes, even if it was not committed.
        if self.flow in _POLLING and (repeats_job or self.scope == "step"):
            return False  # it would skip the part's rows
        if self.has_stage and self.routing != "failover" and not absorbs_duplicates:
            return False  # it would copy both the part and its retry
        if self.flow in ("delete-insert", "merge") and (repeats_job or (self.flow, self.scope) == ("merge", "step")):
            # DELETE keeps block ids, so what is inserted after another DELETE needs a new one.
            return self.flow == "delete-insert" and self.scope == "job" and self.token in ("job", "attempt")
        return absorbs_duplicates or self._inserts_keep_their_ids()

    def _inserts_keep_their_ids(self) -> bool:
        """A block's id is its token, or else the hash of its rows in their order."""
        if self.mode == "async" and self.version == "25.8":
            return False  # not deduplicated by default
        if self.batching == "split" or self.token == "attempt" or (self.token == "job" and self._repeats_job):
            return False
        return self.token != "none" or (self.batching != "reordered" and self.copy == "ordered")

    def normalized(self) -> Loader:
        """Reset the parts that have no effect or do not fit, so that different loaders behave differently."""
        unused = {
            "wait": not (self.has_stage or self.flow in _POLLING),
            "copy": self.flow not in ("staging", "merge"),
            "delete": self.flow not in ("delete-insert", "merge"),
            "restart": not self.retry.startswith("exit"),
            "scope": self.retry == "exit" or (self.scope == "step" and not (self.has_stage or self.flow in _POLLING)),
            "table": self.flow == "replace" and self.table == "partitioned",
            "mode": self.wait.startswith("quorum"),
        }
        return replace(self, **{part: PARTS[part][0] for part, is_unused in unused.items() if is_unused})


def loaders(seed: int) -> Iterator[Loader]:
    """Yield distinct loaders. A quarter are safe; most others differ from a safe one in one part."""
    chance, seen = random.Random(seed), set()

    def drawn(loader: Loader, *parts: str) -> Loader:
        return replace(loader, **{part: chance.choice(PARTS[part]) for part in parts}).normalized()

    while True:
        is_safe, flow = len(seen) % 4 == 0, chance.choice(PARTS["flow"])
        base = drawn(Loader(flow), *list(PARTS)[1:])
        while not base.is_safe or (base.may_give_up and chance.random() < 0.8):
            base = drawn(base, *list(PARTS)[1:])
        loader = base
        while loader.is_safe != is_safe:
            loader = drawn(base, *chance.sample(list(PARTS)[1:], chance.choice((1, 1, 1, 2))))
        if loader not in seen:
            seen.add(loader)
            yield loader
