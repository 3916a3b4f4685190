"""Mutants of the identity gateway and the partition log, each with the tests that must fail.

Bugs that only a simulation can detect are in `tests/clickhouse_sim/simulation/ingest/`.
"""

from __future__ import annotations

from tests.mutants.mutant import Edit, IngestMutant

GATEWAY, LOG = "clickhouse_sim/ingest/gateway", "clickhouse_sim/ingest/partition_log"


def _mutant(description: str, module: str, old: str, new: str, tests: str, keywords: str) -> IngestMutant:
    name = f"ingest/{description.replace(' ', '_')}"
    edits = (Edit(f"{module}.py", old, new),)
    return IngestMutant(name, edits, f"tests/clickhouse_sim/ingest/{tests}.py", keywords, "postgres" in module)


INGEST_MUTANTS = [
    # The gateway.
    _mutant(
        "a preset has the wrong window",
        f"{GATEWAY}/windows",
        "Windows(480, 900)",
        "Windows(480, 960)",
        "test_dedupe_gateway",
        "preset",
    ),
    _mutant(
        "a window may exceed its maximum",
        f"{GATEWAY}/windows",
        "if sliding_window_seconds > max_sliding_window_seconds:",
        "if False:",
        "test_dedupe_gateway",
        "",
    ),
    _mutant(
        "an infinite window is accepted",
        f"{GATEWAY}/windows",
        "0 < value < math.inf",
        "0 < value",
        "test_dedupe_gateway",
        "window or duration or finite",
    ),
    _mutant(
        "update_window leaves its bounds",
        f"{GATEWAY}/gateway",
        "min(max(seconds, self._windows.sliding_seconds), self._windows.max_seconds)",
        "seconds",
        "test_dedupe_gateway",
        "update",
    ),
    _mutant(
        "update_window accepts an invalid duration",
        f"{GATEWAY}/gateway",
        "if is_duration(seconds):",
        "if True:",
        "test_dedupe_gateway",
        "update",
    ),
    _mutant(
        "the configured window is ignored",
        f"{GATEWAY}/gateway",
        "now - _milliseconds(self._window_seconds)",
        "now - _milliseconds(self._windows.max_seconds)",
        "test_dedupe_gateway",
        "changed_window",
    ),
    _mutant(
        "an identity expires at the window boundary",
        f"{GATEWAY}/window_memory",
        "if self._accepted_at[oldest] >= at_ms:",
        "if self._accepted_at[oldest] > at_ms:",
        "test_dedupe_gateway",
        "",
    ),
    _mutant(
        "destroy keeps the counts",
        f"{GATEWAY}/gateway",
        "self._accepted = self._dropped = 0\n            self._ledger = None",
        "self._ledger = None",
        "test_dedupe_gateway",
        "destroy",
    ),
    _mutant(
        "destroy leaves its own ledger open",
        f"{GATEWAY}/gateway",
        "            self._own_ledger.close()",
        "            pass",
        "test_dedupe_ledger",
        "",
    ),
    _mutant(
        "both a path and a ledger are accepted",
        f"{GATEWAY}/gateway",
        "if path is not None and identity_ledger is not None:",
        "if False:",
        "test_dedupe_gateway",
        "",
    ),
    _mutant(
        "the capacity need not be given",
        f"{GATEWAY}/gateway",
        "if path is None or max_identities is None:",
        "max_identities = max_identities or 10**9\n    if path is None:",
        "test_dedupe_gateway",
        "",
    ),
    _mutant(
        "a full ledger accepts one more identity",
        f"{GATEWAY}/sqlite_ledger",
        "CHECK (stored_identities <= max_identities)",
        "CHECK (stored_identities <= max_identities + 1)",
        "test_dedupe_ledger",
        "",
    ),
    _mutant(
        "a claim does not wait for the disk",
        f"{GATEWAY}/sqlite_ledger",
        'connection.execute("PRAGMA synchronous = FULL")',
        'connection.execute("PRAGMA synchronous = OFF")',
        "test_dedupe_ledger",
        "",
    ),
    _mutant(
        "a file may hold unknown fields",
        f"{GATEWAY}/config_file",
        "if field not in _FIELDS:\n            raise",
        "if field not in _FIELDS:\n            continue\n            raise",
        "test_dedupe_config_file",
        "",
    ),
    _mutant(
        "a file may mix a preset with windows",
        f"{GATEWAY}/config_file",
        "if preset is not None and windows != [None, None]:",
        "if False:",
        "test_dedupe_config_file",
        "",
    ),
    # The partition log.
    _mutant(
        "partitions share a request key",
        f"{LOG}/identity",
        "_SEPARATOR.join((queue, partition, transaction_id))",
        "_SEPARATOR.join((queue, transaction_id))",
        "test_partition_log_contract",
        "different_partition",
    ),
    _mutant(
        "window 0 writes no hashes",
        f"{LOG}/push",
        'sidecar.append(partition.id, base, now, b"".join(hashes), body)',
        "sidecar.append(partition.id, base, now, bytes(16 * len(hashes)) if not "
        'partition.options.dedup_window_seconds else b"".join(hashes), body)',
        "test_partition_log_contract",
        "window_seconds_0",
    ),
    _mutant(
        "the purge watermark does not bound the probe",
        f"{LOG}/push",
        "after = max(verified, partition.txns_start - 1)",
        "after = verified",
        "test_partition_log_contract",
        "lower_bounds",
    ),
    _mutant(
        "verified offsets are probed again",
        f"{LOG}/push",
        "after = max(verified, partition.txns_start - 1)",
        "after = partition.txns_start - 1",
        "test_partition_log_contract",
        "lower_bounds",
    ),
    _mutant(
        "locks are taken in request order",
        f"{LOG}/push",
        "transaction.lock(sorted(segment.partition_id for segment in bundle))",
        "transaction.lock([segment.partition_id for segment in bundle])",
        "test_partition_log_contract",
        "order",
    ),
    _mutant(
        "a duplicate writes its segment",
        f"{LOG}/push",
        "    if not originals:\n",
        "    if True:\n",
        "test_partition_log_contract",
        "nothing_written or savepoint",
    ),
    _mutant(
        "configure keeps omitted options",
        f"{LOG}/sql_transaction",
        "dedup_window_seconds = excluded.dedup_window_seconds,",
        "dedup_window_seconds = queues.dedup_window_seconds,",
        "test_partition_log_contract",
        "configure_called",
    ),
    _mutant(
        "a transaction with a duplicate commits the rest",
        f"{LOG}/log",
        "                if receipt.status is PushStatus.DUPLICATE:",
        "                if False:",
        "test_partition_log_contract",
        "duplicate_inside_a_transaction",
    ),
    _mutant(
        "the sidecar is deleted with the messages",
        f"{LOG}/retention",
        "min(log_start, in_window)",
        "log_start",
        "test_partition_log_contract",
        "deleted_by_retention",
    ),
    _mutant(
        "hydration has no slack",
        f"{LOG}/cache",
        "SLACK_SECONDS = 5",
        "SLACK_SECONDS = 0",
        "test_partition_log_contract",
        "hydration",
    ),
    _mutant(
        "a changed window is forgotten when the old one returns",
        f"{LOG}/cache",
        "entry.stale |= entry.window_seconds != window_seconds",
        "entry.stale = entry.window_seconds != window_seconds",
        "test_partition_log_cache",
        "sticky",
    ),
    _mutant(
        "an overlap does not trigger a rebuild",
        f"{LOG}/cache",
        "entry.stale = True  # no allocator that only grows does this",
        "pass",
        "test_partition_log_cache",
        "overlap",
    ),
    _mutant(
        "a rebuild is admitted up to the cap",
        f"{LOG}/cache",
        "ADMISSION_PERCENT = 90",
        "ADMISSION_PERCENT = 100",
        "test_partition_log_cache",
        "figures",
    ),
    _mutant(
        "there is no cool-down",
        f"{LOG}/cache",
        "COOLDOWN_SECONDS = 30",
        "COOLDOWN_SECONDS = 0",
        "test_partition_log_cache",
        "figures",
    ),
    _mutant(
        "a recently used entry is evicted",
        f"{LOG}/cache",
        "RECENT_USE_SECONDS = 5",
        "RECENT_USE_SECONDS = 0",
        "test_partition_log_cache",
        "figures",
    ),
    _mutant(
        "warnings are not rate limited",
        f"{LOG}/cache",
        "WARNING_SECONDS = 60",
        "WARNING_SECONDS = 0",
        "test_partition_log_cache",
        "figures",
    ),
    _mutant(
        "side maps grow without limit",
        f"{LOG}/soft_map",
        "if len(self._values) > self._cap:",
        "if False:",
        "test_partition_log_cache",
        "soft_cap",
    ),
    _mutant(
        "a block expires with its first stale hash",
        f"{LOG}/hash_blocks",
        "self._hot_newest = max(self._hot_newest, created_at)",
        "self._hot_newest = self._hot_newest or created_at",
        "test_partition_log_cache",
        "stale or superset",
    ),
    _mutant(
        "a sealed block expires early",
        f"{LOG}/hash_blocks",
        "self._sealed[0].newest < before",
        "self._sealed[0].newest < before + 1_000_000",
        "test_partition_log_verdicts",
        "",
    ),
    _mutant(
        "the memo lives longer",
        f"{LOG}/log",
        "MEMO_SECONDS = 30",
        "MEMO_SECONDS = 31",
        "test_partition_log_verdicts",
        "memo",
    ),
]

INGEST_MUTANTS += [
    _mutant(what, f"{LOG}/postgres_functions", old, new, "test_log_push_one", "")
    for what, old, new in (
        (
            "the last occurrence is reported as the original",
            "min(t.base_offset + th.idx)",
            "max(t.base_offset + th.idx)",
        ),
        ("the row is not locked", "    FOR UPDATE;", "    ;"),
        ("the procedure ignores the purge watermark", ", v_txns_start - 1)", ", -1)"),
        ("the procedure ignores verified offsets", "greatest(coalesce(p_verified, -1), ", "greatest(-1, "),
        ("the window never expires", "t.created_at >= log_push_one_v1.created_at - p_window * 1000000", "true"),
        ("the procedure writes a duplicate", "            RETURN;\n", ""),
        ("timestamps decrease", "greatest(log_now(), v_written_at)", "log_now()"),
    )
]
