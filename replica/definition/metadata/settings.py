"""Settings under ClickHouse's names and, unless `docs/reference/differences.md` says otherwise, with its defaults.

These are the settings that the model acts on. `stored_settings` decides about ClickHouse's other table settings.
"""

from __future__ import annotations

import difflib
import re
from collections.abc import Mapping
from dataclasses import dataclass, field, fields
from typing import Any

from coordinator.api import MAX_REQUEST_BYTES
from replica.api.errors import BadArguments, UnknownSetting
from replica.dedup.hashes import DeduplicationVersion
from replica.definition.metadata.releases import CURRENT, parse_release
from replica.definition.metadata.stored_settings import (
    UNCHECKED,
    check_stored_settings,
    clickhouse_defaults,
    stored_number,
)
from replica.protocol.log_entry import NEWEST_FORMAT_VERSION, USUAL_FORMAT_VERSION

_LARGEST = (1 << 64) - 1


@dataclass(frozen=True, slots=True)
class Setting:
    """What is known of one setting of a table. `type` is ClickHouse's; `tier` says how far it is to be trusted."""

    name: str
    default: int | float | DeduplicationVersion
    description: str
    type: str
    least: int
    most: int
    readonly: bool
    tier: str

    def value_of(self, text: str) -> int | float | DeduplicationVersion:
        """Raises BadArguments for text that is no number within the setting's limits, or none of its names."""
        if isinstance(self.default, DeduplicationVersion):
            if text not in list(DeduplicationVersion):
                raise BadArguments(
                    f"Setting {self.name} must be one of {', '.join(DeduplicationVersion)}, not {text!r}"
                )
            return DeduplicationVersion(text)
        if isinstance(self.default, float):
            if not _RATIO.fullmatch(text):
                raise BadArguments(f"Setting {self.name} takes a number like 0.5, not {text!r}")
            return float(text)
        if self.type == "Float" and not text.isdigit() and _RATIO.fullmatch(text):
            return float(text)
        if self.type == "UInt64" and (size := _SIZE.fullmatch(text)):
            text = str(int(size[1]) * (1024 if size[3] else 1000) ** ("KMGT".index(size[2].upper()) + 1))
        text = _BOOLEANS.get(text.lower(), text) if self.type == "Bool" else text
        if not (text.isascii() and text.isdigit()):
            if self.name in _FORMERLY_STORED:
                return stored_number(self.name, text)
            raise BadArguments(f"Setting {self.name} takes a whole number, not {text!r}")
        value = int(text)
        if value < self.least:
            raise BadArguments(f"Setting {self.name} must be at least {self.least}")
        if value > self.most:
            raise BadArguments(f"Setting {self.name} must be at most {self.most}")
        return value


_RATIO = re.compile(r"[0-9]{1,9}(\.[0-9]{1,9})?(e-[0-9]{1,2})?", re.ASCII)
_SIZE = re.compile(r"([0-9]{1,18})([kKMGT])(i?)")
_OF_DEFINITION = re.compile(
    r"(allow|enable|add|enforce|check|compatibility)_"
    r"(?!remote_fs|vertical_merge|the_endpoint|row_mask|max_bytes_limit|reduce_blocking)\w+|\w+_mode"
    r"|index_granularity\w*|min_\w+_for_wide_part|storage_policy|default_compression_codec"
)
# Older chsim stored these in any spelling that ClickHouse accepts, such as '10M', and its tables must open.
_FORMERLY_STORED = (
    "min_bytes_for_wide_part",
    "min_rows_for_wide_part",
    "max_replicated_fetches_network_bandwidth",
    "max_replicated_sends_network_bandwidth",
    "sleep_before_commit_local_part_in_replicated_table_ms",
)
_BOOLEANS = {"false": "0", "true": "1"}


def _setting(
    default: int,
    description: str,
    *,
    type: str = "UInt64",
    least: int = 0,
    most: int = _LARGEST,
    readonly: bool = False,
    tier: str = "Production",
) -> int:
    about = {"default": default, "description": description, "type": type, "least": least, "most": most}
    return field(default=default, metadata={**about, "readonly": readonly, "tier": tier})


def _ratio(default: float, description: str) -> float:
    about = {"default": default, "description": description, "type": "Float", "least": 0, "most": _LARGEST}
    return field(default=default, metadata={**about, "readonly": False, "tier": "Production"})


def _switch(default: int, description: str) -> int:
    return _setting(default, description, type="Bool", most=1)


@dataclass(frozen=True, slots=True)
class MergeTreeSettings:
    """Settings of one table (`SETTINGS` of CREATE TABLE; ClickHouse: MergeTreeSettings.cpp). Whole numbers, but the
    ratio and `insert_deduplication_version`, which is a setting of the server there."""

    index_granularity: int = _setting(
        8192, "Stored in the `metadata` znode; must be the same on all replicas", least=1, readonly=True
    )
    min_bytes_for_wide_part: int = _setting(
        10 << 20, "A part with fewer uncompressed bytes keeps all columns in one file"
    )
    min_rows_for_wide_part: int = _setting(0, "A part with fewer rows keeps all columns in one file")
    fsync_after_insert: int = _switch(1, "Sync a part to disk before it becomes active")
    replicated_deduplication_window: int = _setting(10000, "Number of block ids to keep; 0 disables deduplication")
    replicated_deduplication_window_seconds: int = _setting(3600, "Maximum age of a block id, relative to the newest")
    non_replicated_deduplication_window: int = _setting(
        0, "Number of block ids that a MergeTree table keeps in its local log; 0 disables deduplication"
    )
    replicated_deduplication_window_for_async_inserts: int = _setting(
        10000, "Number of ids to keep in `async_blocks`, which only legacy deduplication writes"
    )
    replicated_deduplication_window_seconds_for_async_inserts: int = _setting(
        604_800, "Maximum age of an id in `async_blocks`, relative to the newest"
    )
    insert_deduplication_version: DeduplicationVersion = field(
        default=DeduplicationVersion.NEW_UNIFIED_HASH,
        metadata={
            "default": DeduplicationVersion.NEW_UNIFIED_HASH,
            "description": "Where ids are checked and written: `old_separate_hashes` uses `blocks` and "
            "`async_blocks`, `new_unified_hash` uses `deduplication_hashes`, `compatible_double_hashes` uses both",
            "type": "InsertDeduplicationVersions",
            "least": 0,
            "most": 0,
            "readonly": False,
            "tier": "Production",
        },
    )
    max_replicated_logs_to_keep: int = _setting(
        1000,
        "An inactive replica more than this many log entries behind is marked lost",
        type="NonZeroUInt64",
        least=1,
    )
    min_replicated_logs_to_keep: int = _setting(10, "Minimum number of log entries to keep")
    old_parts_lifetime: int = _setting(480, "Seconds before an outdated part is deleted", type="Seconds")
    cleanup_delay_period: int = _setting(30, "Minimum seconds between cleanups")
    max_cleanup_delay_period: int = _setting(300, "Maximum seconds between cleanups")
    cleanup_delay_period_random_add: int = _setting(10, "Maximum random delay added between cleanups, in seconds")
    cleanup_thread_preferred_points_per_iteration: int = _setting(
        150, "Target amount of work per cleanup; the interval adapts to it"
    )
    always_fetch_merged_part: int = _switch(0, "If 1, fetch merged parts instead of merging locally")
    prefer_fetch_merged_part_time_threshold: int = _setting(
        3600,
        "Fetch the result of a merge older than this many seconds, if it also meets the size threshold",
        type="Seconds",
    )
    prefer_fetch_merged_part_size_threshold: int = _setting(
        10 << 30, "Fetch the result of a merge of at least this many bytes, if it also meets the time threshold"
    )
    max_replicated_merges_in_queue: int = _setting(
        1000, "A replica stops assigning merges when this many are in its queue"
    )
    merge_selecting_sleep_ms: int = _setting(
        5000, "Minimum interval between merge selections; a new part triggers one sooner"
    )
    max_merge_selecting_sleep_ms: int = _setting(60_000, "Maximum interval between merge selections")
    max_postpone_time_for_failed_replicated_fetches_ms: int = _setting(60_000, "Maximum backoff after a failed fetch")
    max_postpone_time_for_failed_replicated_merges_ms: int = _setting(60_000, "Maximum backoff after a failed merge")
    max_postpone_time_for_failed_replicated_tasks_ms: int = _setting(
        300_000, "Maximum backoff after any other failed entry"
    )
    max_postpone_time_for_failed_mutations_ms: int = _setting(300_000, "Maximum backoff after a failed mutation")
    max_parts_to_merge_at_once: int = _setting(100, "Maximum number of source parts in a merge")
    min_parts_to_merge_at_once: int = _setting(0, "Minimum number of source parts in a merge")
    min_age_to_force_merge_seconds: int = _setting(0, "Parts of this age are merged regardless of size")
    merge_selector_base: float = _setting(5, "How balanced the part sizes of a merge must be", type="Float")
    merge_selector_window_size: int = _setting(1000, "Number of newest parts per partition considered for a merge")
    merge_selector_enable_heuristic_to_remove_small_parts_at_right: int = _switch(
        1, "Leave a very small last part for a later merge"
    )
    merge_selector_enable_heuristic_to_lower_max_parts_to_merge_at_once: int = _switch(
        1, "Merge fewer parts at once as the part count grows"
    )
    merge_selector_heuristic_to_lower_max_parts_to_merge_at_once_exponent: int = _setting(
        5, "How quickly merges shrink as the part count grows", tier="Experimental"
    )
    parts_to_throw_insert: int = _setting(3000, "Reject inserts when a partition has this many active parts")
    allow_nullable_key: int = _switch(0, "If 1, allow Nullable keys")
    allow_floating_point_partition_key: int = _switch(0, "If 1, allow floating-point partition keys")
    number_of_free_entries_in_pool_to_lower_max_size_of_merge: int = _setting(
        8, "Lower the maximum merge size when the pool has fewer free slots"
    )
    max_bytes_to_merge_at_max_space_in_pool: int = _setting(
        150 << 30, "Maximum merge size when the pool has enough free slots"
    )
    max_bytes_to_merge_at_min_space_in_pool: int = _setting(1 << 20, "Maximum merge size when the pool is full")
    replicated_max_ratio_of_wrong_parts: float = _ratio(
        0.5, "A table does not start if a larger share of its rows is in unregistered parts"
    )
    detach_old_local_parts_when_cloning_replica: int = _switch(
        1, "When cloning, detach local parts that the source lacks; if 0, delete them"
    )
    number_of_free_entries_in_pool_to_execute_mutation: int = _setting(
        20, "Free merge slots that a mutation needs when more than one is busy"
    )
    max_number_of_mutations_for_replica: int = _setting(
        0, "No mutation starts while this many merge slots are busy; 0 for no limit"
    )
    max_replicated_mutations_in_queue: int = _setting(8, "No mutation is assigned while this many are queued")
    replicated_max_mutations_in_one_entry: int = _setting(
        10000, "Maximum number of mutations applied to a part in one pass; 0 for no limit"
    )
    finished_mutations_to_keep: int = _setting(100, "Finished mutations that cleanup keeps; 0 keeps all")
    number_of_mutations_to_throw: int = _setting(
        1000, "New mutations are refused while this many are unfinished; 0 for no limit"
    )
    max_log_entry_format_version: int = _setting(
        NEWEST_FORMAT_VERSION,
        "Newest log entry format (4 to 7) that the replica reads and writes, to imitate an older release; not a "
        "ClickHouse setting",
        least=USUAL_FORMAT_VERSION,
        most=NEWEST_FORMAT_VERSION,
    )
    allow_experimental_replacing_merge_with_cleanup: int = _setting(
        0, "If 1, allow OPTIMIZE … CLEANUP", type="Bool", most=1, tier="Experimental"
    )
    remove_empty_parts: int = _switch(1, "Drop parts that a merge, a mutation or TTL left without rows")
    ttl_only_drop_parts: int = _switch(0, "If 1, assign a TTL merge only when all rows of a part have expired")
    merge_with_ttl_timeout: int = _setting(
        14_400, "Minimum seconds between TTLDelete merges of a partition", type="Int64"
    )
    max_replicated_merges_with_ttl_in_queue: int = _setting(
        1, "A replica stops assigning TTL merges when this many are in its queue"
    )
    max_number_of_merges_with_ttl_in_pool: int = _setting(2, "No TTL merge is assigned while the table has this many")
    materialize_ttl_recalculate_only: int = _switch(0, "If 1, MATERIALIZE TTL leaves expired data to later merges")
    replicated_can_become_leader: int = _switch(
        1, "If 0, the replica assigns no merges or mutations and refuses OPTIMIZE, TRUNCATE and DROP PARTITION"
    )
    assign_part_uuids: int = _switch(0, "If 1, give each new part a UUID, which a move to another shard needs")
    part_moves_between_shards_enable: int = _setting(
        0, "If 1, allow MOVE PART … TO SHARD, and continue unfinished moves", tier="Experimental"
    )
    part_moves_between_shards_delay_seconds: int = _setting(
        30,
        "Seconds that a move to another shard waits before and after dropping the source part",
        tier="Experimental",
    )
    max_replicated_fetches_network_bandwidth: int = _setting(
        0, "Bytes per second for the table's fetches; 0 for no limit. A change applies after SYSTEM RESTART REPLICA."
    )
    max_replicated_sends_network_bandwidth: int = _setting(
        0, "The same for the parts that the table sends to other replicas"
    )
    sleep_before_commit_local_part_in_replicated_table_ms: int = _setting(
        0,
        "An insert waits this long between its commit in the coordinator and making its part active",
        type="Milliseconds",
    )

    def is_wide(self, uncompressed_bytes: int, rows: int) -> bool:
        """Return whether a part of this size has one file for each column (MergeTreeData.cpp, `choosePartFormat`)."""
        return uncompressed_bytes >= self.min_bytes_for_wide_part and rows >= self.min_rows_for_wide_part

    @staticmethod
    def from_text(texts: Mapping[str, str]) -> MergeTreeSettings:
        """Raises UnknownSetting for a name, BadArguments for a value that does not fit it or another setting.

        A setting that the model does not act on is checked by the SQL engine, which blocks.
        """
        for name in texts:
            if not is_table_setting(name):
                raise UnknownSetting(f"Unknown table setting {name}: {nearest(name)}")
        check_stored_settings(tuple((name, text) for name, text in texts.items() if name not in SETTINGS))
        values: dict[str, Any] = {
            name: SETTINGS[name].value_of(text) for name, text in texts.items() if name in SETTINGS
        }
        settings = MergeTreeSettings(**values)
        for lower, upper in _NOT_ABOVE:
            if getattr(settings, lower) > getattr(settings, upper):
                raise BadArguments(
                    f"Setting {lower} ({getattr(settings, lower)}) must not be greater than "
                    f"{upper} ({getattr(settings, upper)})"
                )
        return settings


# As MergeTreeSettings::sanityCheck has it.
_NOT_ABOVE = (
    ("cleanup_delay_period", "max_cleanup_delay_period"),
    ("merge_selecting_sleep_ms", "max_merge_selecting_sleep_ms"),
)

SETTINGS: Mapping[str, Setting] = {
    each.name: Setting(each.name, **each.metadata) for each in fields(MergeTreeSettings)
}
"""The settings of a table by name, in order."""


def is_table_setting(name: str) -> bool:
    return name in SETTINGS or name in UNCHECKED or name in clickhouse_defaults()


def shapes_definition(name: str) -> bool:
    """Return whether a table setting is read from the definition, so that a server's default must be stored there.

    These decide which definitions and statements are valid, or describe the parts. The others are read from
    `TableStructure.settings`, or have no effect.
    """
    return bool(_OF_DEFINITION.fullmatch(name))


def nearest(name: str) -> str:
    """What to say of a name that is no setting."""
    near = difflib.get_close_matches(name, SETTINGS, n=1, cutoff=0.0)
    return f"the closest supported setting is {near[0]} (docs/reference/settings.md)"


@dataclass(frozen=True, slots=True)
class ServerSettings:
    """Settings of one server (ClickHouse: ServerSettings.cpp and the insert settings of Settings.cpp)."""

    background_fetches_pool_size: int = 16
    background_pool_size: int = 16
    background_merges_mutations_concurrency_ratio: float = 2.0
    background_common_pool_size: int = 8
    insert_keeper_max_retries: int = 20
    insert_keeper_retry_initial_backoff_ms: int = 100
    insert_keeper_retry_max_backoff_ms: int = 10_000
    replicated_fetches_timeout_seconds: float = 60.0
    lock_acquire_timeout: float = 120.0  # seconds that DROP PARTITION waits for a block number of another kind
    replication_wait_for_inactive_replica_timeout: float = 120.0  # seconds, with alter_sync = 2
    receive_timeout: float = 300.0  # seconds that SYSTEM SYNC REPLICA waits
    keeper_max_request_size: int = MAX_REQUEST_BYTES
    max_concurrent_queries: int = 1000
    sql_engine_max_seconds: int = 600
    sql_engine_max_memory_mib: int = 4096
    clickhouse_version: str = CURRENT
    database_atomic_delay_before_drop_table_sec: int = 480
    max_insert_memory_mib: int = 4096
    max_server_insert_memory_mib: int = 8192
    task_max_lifetime: int = 7 * 86400  # seconds; this and the next two are ClickHouse's <distributed_ddl>
    cleanup_delay_period: int = 60
    max_tasks_in_queue: int = 1000
    distributed_ddl_port: int = 9000  # in the id of a host, which must outlive the real port
    max_replicated_fetches_network_bandwidth_for_server: int = 0  # bytes per second; 0 for no limit
    max_replicated_sends_network_bandwidth_for_server: int = 0

    @property
    def merges_mutations_at_once(self) -> int:
        """The slots for merges and mutations: at least one."""
        return max(1, int(self.background_pool_size * self.background_merges_mutations_concurrency_ratio))

    @staticmethod
    def from_text(texts: Mapping[str, str]) -> ServerSettings:
        """Raises UnknownSetting for a name, BadArguments for a value that is no number or cannot be 0."""
        known = {field.name: field.default for field in fields(ServerSettings)}
        values: dict[str, Any] = {}
        for name, text in texts.items():
            if name not in known:
                near = difflib.get_close_matches(name, known, n=1, cutoff=0.0)
                raise UnknownSetting(
                    f"Unknown server setting {name}: the closest supported setting is {near[0]} "
                    "(docs/reference/settings.md)"
                )
            if name == "clickhouse_version":
                values[name] = parse_release(text)
                continue
            whole = isinstance(known[name], int)
            value = _whole_number(name, text) if whole else _number(name, text)
            if not value and name not in _MAY_BE_ZERO:
                raise BadArguments(f"Setting {name} must be greater than 0")
            values[name] = value
        return ServerSettings(**values)


SERVER_BANDWIDTHS = (
    "max_replicated_fetches_network_bandwidth_for_server",
    "max_replicated_sends_network_bandwidth_for_server",
)
_MAY_BE_ZERO = ("insert_keeper_max_retries", "database_atomic_delay_before_drop_table_sec", *SERVER_BANDWIDTHS)


def _whole_number(name: str, text: str) -> int:
    if not re.fullmatch(r"[0-9]{1,20}" if name in SERVER_BANDWIDTHS else r"[0-9]{1,9}", text):
        raise BadArguments(f"Setting {name} takes a whole number, not {text!r}")
    return int(text)


def _number(name: str, text: str) -> float:
    if not re.fullmatch(r"[0-9]{1,9}(\.[0-9]{1,9})?", text):
        raise BadArguments(f"Setting {name} takes a number like 1.5, not {text!r}")
    return float(text)
