"""The broker's hash cache. Its only output is a `Vouch`, the offset up to which the probe can skip.

The database makes every decision. An entry vouches only while it has every hash in `(hydrated_from, verified_upto]`
and that range covers the start of the window. Otherwise the whole window is probed, which is always correct.

Hash times are database microseconds. `now` is the broker's clock in seconds, used only for eviction and warnings.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Sequence
from dataclasses import dataclass, field
from enum import Enum, auto

from clickhouse_sim.ingest.partition_log.hash_blocks import HashBlocks
from clickhouse_sim.ingest.partition_log.messages import MICROSECONDS
from clickhouse_sim.ingest.partition_log.push import CANNOT_VOUCH, Pushed, Vouch
from clickhouse_sim.ingest.partition_log.soft_map import SoftMap
from clickhouse_sim.ingest.partition_log.storage import Hydration, TxnsRow

SLACK_SECONDS = 5
"""Extra history loaded before the window. Older rows cannot make a vouch wrong."""
COOLDOWN_SECONDS = 30
RECENT_USE_SECONDS = 5
WARNING_SECONDS = 60
ADMISSION_PERCENT = 90
ENTRY_BYTES = 256
"""Approximate overhead of an entry."""

_NO_VOUCH = Vouch()


class Step(Enum):
    """What to do before a push."""

    VOUCH = auto()
    HYDRATE = auto()
    CATCH_UP = auto()
    PROBE_ALL = auto()


@dataclass(slots=True)
class _Entry:
    """What is known of a partition. With a `gap`, another broker has written past what this one verified; `stale`
    entries were kept under another window or contradict the allocator. Neither vouches before it is rebuilt."""

    window_seconds: int
    hydrated_from: int
    verified_upto: int
    used_at: float
    hashes: HashBlocks = field(default_factory=HashBlocks)
    gap: bool = False
    stale: bool = False

    @property
    def bytes(self) -> int:
        return ENTRY_BYTES + self.hashes.size


@dataclass(frozen=True, slots=True)
class _Footprint:
    """The size of a window when it was last fully loaded."""

    bytes: int
    window_seconds: int

    def under(self, window_seconds: int) -> int:
        """Estimate the size for another window length."""
        return self.bytes * window_seconds // self.window_seconds


@dataclass(frozen=True, slots=True)
class CacheStats:
    """`suppressed` partitions wait out their cool-down; `narrowed` pushes had a vouch, of `asked` that might have."""

    entries: int
    hashes: int
    bytes: int
    cap_bytes: int
    suppressed: int
    hydrations: int
    asked: int
    narrowed: int


class VerificationCache:
    """Complete entries by partition, least recently used first, within `cap_bytes`."""

    def __init__(self, cap_bytes: int) -> None:
        self.cap_bytes = cap_bytes
        self._entries: OrderedDict[int, _Entry] = OrderedDict()
        self._bytes = 0
        self._cooldown_until: SoftMap[int, float] = SoftMap()
        self._footprint: SoftMap[int, _Footprint] = SoftMap()
        self._warn_from = float("-inf")
        self._warning: str | None = None
        self._hydrations = self._asked = self._narrowed = 0

    def __contains__(self, partition_id: int) -> bool:
        return partition_id in self._entries

    def prepare(self, partition_id: int, window_seconds: int, last_offset: int, now: float) -> Step:
        """What a push to the partition needs, as far as window and allocator are known.

        A window that is another one than the entry's makes it stale until it is rebuilt, also if the old one returns.
        """
        if not window_seconds:
            self._drop(partition_id)
            return Step.PROBE_ALL
        entry = self._entries.get(partition_id)
        if entry is not None:
            self._use(partition_id, entry, now)
            entry.stale |= entry.window_seconds != window_seconds
            entry.gap |= last_offset > entry.verified_upto
            if not entry.stale:
                return Step.CATCH_UP if entry.gap else Step.VOUCH
        return Step.HYDRATE if self._admits(partition_id, entry, window_seconds, now) else Step.PROBE_ALL

    def hydrate(self, partition_id: int, hydration: Hydration, now: float) -> None:
        """Create or rebuild an entry from a complete window."""
        self._hydrations += 1
        self._drop(partition_id)
        if not hydration.window_seconds:
            return
        first = hydration.rows[0].base_offset if hydration.rows else hydration.last_offset + 1
        entry = _Entry(hydration.window_seconds, first - 1, first - 1, now)
        self._entries[partition_id] = entry
        self._bytes += entry.bytes
        self._follow(entry, hydration.rows, hydration.last_offset)
        self._make_room_for(partition_id, now)

    def verified_upto(self, partition_id: int) -> int:
        """From where an entry with a gap has to catch up."""
        return self._entries[partition_id].verified_upto

    def catch_up(self, partition_id: int, hydration: Hydration, now: float) -> None:
        """Close the gap of an entry with all that is in the window after `verified_upto`."""
        entry = self._entries[partition_id]
        if hydration.window_seconds != entry.window_seconds:
            entry.stale = True
            return
        self._follow(entry, hydration.rows, hydration.last_offset)
        entry.gap = False
        self._make_room_for(partition_id, now)

    def coverage(self, partition_id: int) -> tuple[int, int] | None:
        """`(hydrated_from, verified_upto]` of an entry that vouches."""
        entry = self._entries.get(partition_id)
        if entry is None or entry.stale or entry.gap:
            return None
        return entry.hydrated_from, entry.verified_upto

    def vouch(self, partition_id: int, hashes: Sequence[bytes]) -> Vouch:
        """How far back the probe for these hashes need not look.

        A hash that is known decides nothing: it sends all of them to the probe of the whole window.
        """
        self._asked += 1
        entry = self._entries.get(partition_id)
        if entry is None or entry.stale or entry.gap or entry.verified_upto == CANNOT_VOUCH:
            return _NO_VOUCH
        if entry.hashes.has_any(hashes):
            return _NO_VOUCH
        self._narrowed += 1
        return Vouch(entry.verified_upto, entry.window_seconds)

    def record(self, pushed: Pushed, now: float) -> None:
        """Learn from a push that was committed."""
        entry = self._entries.get(pushed.partition_id)
        if entry is None:
            return
        if pushed.window_seconds != entry.window_seconds:
            entry.stale = True
        if not pushed.stored or entry.stale or entry.gap:
            return
        if pushed.base_offset > entry.verified_upto + 1:
            entry.gap = True
        elif pushed.base_offset <= entry.verified_upto:
            entry.stale = True  # no allocator that only grows does this
        else:
            row = TxnsRow(pushed.base_offset, pushed.written_at, b"".join(pushed.stored))
            self._follow(entry, [row], pushed.base_offset + len(pushed.stored) - 1)
            self._make_room_for(pushed.partition_id, now)

    def take_warning(self) -> str | None:
        """Return the pending warning, if any. At most one is produced per minute."""
        warning, self._warning = self._warning, None
        return warning

    def stats(self, now: float) -> CacheStats:
        return CacheStats(
            entries=len(self._entries),
            hashes=sum(len(entry.hashes) for entry in self._entries.values()),
            bytes=self._bytes,
            cap_bytes=self.cap_bytes,
            suppressed=self._suppressed(now),
            hydrations=self._hydrations,
            asked=self._asked,
            narrowed=self._narrowed,
        )

    # --- what an entry knows ----------------------------------------------------------------------------------

    def _follow(self, entry: _Entry, rows: Sequence[TxnsRow], last_offset: int) -> None:
        """Add rows up to `last_offset` and expire old hashes.

        A partition's time never falls behind its last write, so an expired hash is never needed again.
        """
        before = entry.bytes
        for row in rows:
            entry.hashes.append(row.base_offset, row.created_at, row.hashes)
            dropped = entry.hashes.expire(row.created_at - entry.window_seconds * MICROSECONDS)
            if dropped is not None:
                entry.hydrated_from = max(entry.hydrated_from, dropped)
        entry.verified_upto = last_offset
        self._bytes += entry.bytes - before

    def _use(self, partition_id: int, entry: _Entry, now: float) -> None:
        entry.used_at = now
        self._entries.move_to_end(partition_id)

    def _drop(self, partition_id: int) -> None:
        entry = self._entries.pop(partition_id, None)
        if entry is not None:
            self._bytes -= entry.bytes

    # --- memory pressure --------------------------------------------------------------------------------------

    def _admits(self, partition_id: int, entry: _Entry | None, window_seconds: int, now: float) -> bool:
        """Check that a window is not in cooldown and fits in the cache. An unknown partition counts as empty."""
        if self._cooldown_until.get(partition_id, now) > now:
            return False
        own = 0 if entry is None else entry.bytes
        footprint = self._footprint.find(partition_id)
        estimate = own if footprint is None else footprint.under(window_seconds)
        if estimate and (self._bytes - own + estimate) * 100 > self.cap_bytes * ADMISSION_PERCENT:
            # By half: its load may have dropped since it was seen, which only a fetch would show.
            self._suppress(partition_id, _Footprint(max(estimate // 2, 1), window_seconds), now)
            return False
        return True

    def _make_room_for(self, partition_id: int, now: float) -> None:
        """Evict idle entries in LRU order. If that cannot free enough, drop this entry unless it is empty."""
        excess = self._bytes - self.cap_bytes
        idle: list[tuple[int, _Entry]] = []
        for other, entry in self._entries.items():
            if excess <= 0 or now - entry.used_at < RECENT_USE_SECONDS:
                break
            if other != partition_id:
                idle.append((other, entry))
                excess -= entry.bytes
        newcomer = self._entries[partition_id]
        if excess > 0 and len(newcomer.hashes):
            self._suppress(partition_id, _Footprint(newcomer.bytes, newcomer.window_seconds), now)
        for other, entry in idle:
            if self._bytes > self.cap_bytes:
                self._footprint[other] = _Footprint(entry.bytes, entry.window_seconds)
                self._drop(other)

    def _suppress(self, partition_id: int, footprint: _Footprint, now: float) -> None:
        self._drop(partition_id)
        self._footprint[partition_id] = footprint
        self._cooldown_until[partition_id] = now + COOLDOWN_SECONDS
        if now >= self._warn_from:
            self._warn_from = now + WARNING_SECONDS
            self._warning = (
                f"The deduplication cache is full ({self._bytes:,} of {self.cap_bytes:,} bytes): "
                f"{self._suppressed(now)} partitions probe their whole window. Results are unaffected; "
                "raise QUEEN_DEDUP_CACHE_MB if pushes are slow."
            )

    def _suppressed(self, now: float) -> int:
        return sum(until > now for until in self._cooldown_until.values())
