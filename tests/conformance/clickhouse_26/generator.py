"""Generate a script from a seed.

The tables `t` and `u` have the same definition, so that partitions can move between them. Views may copy the rows of
`t` to `m`, and from there to `n`. Values come from small ranges, so that keys, blocks and tokens repeat. Some
statements are wrong where they stand, such as a DROP PART of a merged part; their errors are compared.
"""

import random

from tests.conformance.clickhouse_26.script import REPLICAS, Script, Statement

_COLUMNS = "id UInt32, p UInt8, v UInt32, sign Int8, s String"
_INSERTED = "id, p, v, sign, s"
_ENGINES = (
    *[("MergeTree", "", "id")] * 4,
    ("MergeTree", "", "tuple()"),
    ("ReplacingMergeTree", "", "id"),
    ("ReplacingMergeTree", ", v", "id"),
    ("SummingMergeTree", ", v", "id"),
    ("CollapsingMergeTree", ", sign", "id"),
    ("VersionedCollapsingMergeTree", ", sign, v", "id"),
    ("AggregatingMergeTree", "", "(id, p, sign, s)"),
)
# Each key with the ids of the partitions that it gives for p = 0, 1 and 2.
_PARTITION_KEYS = {
    "": ("all",),
    "p": ("0", "1", "2"),
    "p % 2": ("0", "1"),
    "(p, p > 0)": ("0-0", "1-1", "2-1"),
    "toYYYYMM(toDate('2020-01-15') + p * 31)": ("202001", "202002", "202003"),
}
# Timers start background merges, remove empty parts and trim the log. Here only statements change a table.
_NO_TIMERS = "max_bytes_to_merge_at_max_space_in_pool = 1, remove_empty_parts = 0, min_replicated_logs_to_keep = 1000"
# With sparse columns, ClickHouse's checksum of a merged part depends on its sources, and not only on its rows.
_NO_SPARSE_COLUMNS = "ratio_of_defaults_for_sparse_serialization = 1"
_FAILING_VIEW = "SELECT id, v + throwIf(v = 3 AND id = 3) AS v FROM t"
_VIEW_SELECTS = (
    "SELECT id, v FROM t",
    "SELECT id, v FROM t WHERE v > 1",
    "SELECT 1 AS id, 1 AS v FROM t",
    "SELECT 0 AS id, toUInt32(sum(v)) AS v FROM t",
    _FAILING_VIEW,
)
_INSERT_SETTINGS = (
    "insert_deduplicate = 0",
    "deduplicate_insert = 'disable'",
    "deduplicate_blocks_in_dependent_materialized_views = 0",
    "optimize_on_insert = 0",
)
_CONDITIONS = ("1", "0", "id = 1", "id > 1", "v = 2", "p = 1", "p > 0 AND v > 0", "s = 'a'", "id % 2 = 0 AND v > 0")
_ALTERS = (
    "ADD COLUMN x UInt32 DEFAULT id + 1",
    "ADD COLUMN IF NOT EXISTS x UInt32",
    "ADD COLUMN y String DEFAULT 'y' AFTER id",
    "DROP COLUMN x",
    "DROP COLUMN IF EXISTS y",
    "RENAME COLUMN x TO z",
    "MODIFY COLUMN x UInt64",
    "MODIFY COLUMN s LowCardinality(String)",
    "MODIFY COLUMN s DEFAULT 'd'",
    "MODIFY COLUMN v UInt64",
    "MATERIALIZE COLUMN x",
    "CLEAR COLUMN s",
    "COMMENT COLUMN s 'text'",
    "ADD INDEX i v TYPE minmax GRANULARITY 1",
    "MATERIALIZE INDEX i",
    "DROP INDEX i",
    "ADD CONSTRAINT small CHECK v < 3",
    "DROP CONSTRAINT small",
)


def generated(seed):
    return _Generator(seed).script()


class _Generator:
    def __init__(self, seed):
        self._random = random.Random(seed)
        self._replicas = REPLICAS[: self._random.choice((2, 2, 3))]
        self._partition_key = self._random.choice(list(_PARTITION_KEYS))
        self._statements = []
        self._inserts = []
        self._tables = ["t"]
        self._has_removed_rows = False
        self._prunes = True
        self._has_dropped_parts = False
        self._has_altered = False
        self._has_attached = False
        self._may_have_empty_parts = False
        self._has_failing_view = False
        self._behind = None  # the replica that does not fetch the parts of t, or has detached it

    def script(self):
        self._create()
        # Each script leaves some kinds of statements out, so that the others meet more often.
        kinds = [self._optimize, self._mutate, self._alter, self._partition_command, self._detach_and_attach]
        kinds += [self._quorum_insert, self._stopped_fetches, self._restore]
        chosen = self._random.sample(kinds, self._random.randint(2, 5))
        self._insert()
        for _ in range(self._random.randint(6, 12)):
            kind = self._insert if self._chance(0.45) else self._random.choice(chosen)
            kind()
            # The model prunes by a row of the partition, and a replica may now have only a copy of an empty part.
            if self._has_removed_rows and kind not in (self._insert, self._optimize, self._mutate):
                self._prunes = False
        return Script(tuple(self._statements), self._replicas, settles=True)

    def _chance(self, probability):
        return self._random.random() < probability

    def _add(self, sql, *replicas):
        """By default, run it on any replica that is not behind."""
        current = [name for name in self._replicas if name != self._behind]
        self._statements.append(Statement(sql, replicas or (self._random.choice(current),)))

    def _look(self, table):
        """A later statement may drop a wrong part before the final comparison."""
        self._add(f"SELECT _part, * FROM {table} ORDER BY ALL")

    def _table(self):
        return "t" if self._chance(0.6) else self._random.choice(self._tables)

    def _partition(self):
        return f"PARTITION ID '{self._random.choice(_PARTITION_KEYS[self._partition_key])}'"

    def _part(self):
        number = self._random.choice((0, 0, 1, 1, 2, 3))
        return f"PART '{self._random.choice(_PARTITION_KEYS[self._partition_key])}_{number}_{number}_0'"

    def _create(self):
        engine, arguments, order = self._random.choice(_ENGINES)
        columns = _COLUMNS
        if engine == "AggregatingMergeTree":
            columns = columns.replace("v UInt32", "v SimpleAggregateFunction(max, UInt32)")
        partition = f" PARTITION BY {self._partition_key}" if self._partition_key else ""
        if self._chance(0.5):
            self._tables.append("u")
        settings = ", min_bytes_for_wide_part = 0" if self._chance(0.2) else ""
        for table in self._tables:
            self._create_table(table, columns, engine, arguments, f"{partition} ORDER BY {order}", settings)
        if self._chance(0.35):
            self._create_view("m", self._random.choice(_VIEW_SELECTS))
            if self._chance(0.4):
                self._create_view("n", "SELECT id, v FROM m")

    def _create_table(self, table, columns, engine, arguments, keys, settings=""):
        engine = f"Replicated{engine}('/t/DB/{table}', '{{replica}}'{arguments})"
        settings = f"{_NO_TIMERS}, {_NO_SPARSE_COLUMNS}{settings}"
        self._add(f"CREATE TABLE {table} ({columns}) ENGINE = {engine}{keys} SETTINGS {settings}", *self._replicas)

    def _create_view(self, target, select):
        engine = self._random.choice(("MergeTree", "MergeTree", "SummingMergeTree"))
        self._create_table(target, "id UInt32, v UInt32", engine, "", " ORDER BY id")
        self._has_failing_view |= select == _FAILING_VIEW
        self._add(f"CREATE MATERIALIZED VIEW to_{target} TO {target} AS {select}", *self._replicas)

    def _rows(self):
        draw = self._random.randint
        rows = [
            f"({draw(0, 3)}, {draw(0, 2)}, {draw(0, 3)}, {self._random.choice((1, 1, -1))}, '{'ab'[draw(0, 1)]}')"
            for _ in range(self._random.choice((1, 1, 2, 3, 5)))
        ]
        return f"VALUES {', '.join(rows)}"

    def _selected_rows(self):
        count = self._random.randint(1, 5)
        select = f"SELECT number % 4, number % 3, {self._random.randint(0, 2)}, 1, 'a' FROM numbers({count})"
        return f"{select} ORDER BY ALL" if self._chance(0.5) else select

    def _insert(self, *replicas, table=None, settings=()):
        if self._inserts and self._chance(0.35):
            own_settings, rows = self._random.choice(self._inserts)
        else:
            own_settings = [f"async_insert = {int(self._chance(0.3))}"]
            if self._chance(0.25):
                own_settings.append(f"insert_deduplication_token = '{self._random.choice('abc')}'")
            if self._chance(0.15):
                own_settings.append(self._random.choice(_INSERT_SETTINGS))
            rows = self._selected_rows() if self._chance(0.15) else self._rows()
            self._inserts.append((own_settings, rows))
        all_settings = ", ".join([*own_settings, *settings])
        # A duplicate in one partition refreshes the cache of ids, in a race with the next partition's stale id.
        has_several_rows = rows.startswith("SELECT") or "), (" in rows
        if self._has_dropped_parts and self._partition_key and has_several_rows:
            all_settings = all_settings.replace("async_insert = 1", "async_insert = 0")
        self._add(f"INSERT INTO {table or self._table()} ({_INSERTED}) SETTINGS {all_settings} {rows}", *replicas)

    def _quorum_insert(self):
        quorum = self._random.choice((2, 2, "'auto'", len(self._replicas), len(self._replicas) + 1))
        parallel = self._random.randint(0, 1)
        self._insert(table="t", settings=[f"insert_quorum = {quorum}", f"insert_quorum_parallel = {parallel}"])
        self._add("SELECT * FROM t ORDER BY ALL SETTINGS select_sequential_consistency = 1")

    def _optimize(self):
        table, self._has_removed_rows = self._table(), True
        scope = self._random.choice(("FINAL", "FINAL", self._partition(), f"{self._partition()} FINAL"))
        deduplicate = self._random.choice(("", "", "", " DEDUPLICATE", " DEDUPLICATE BY id, p, sign, s"))
        settings = f"optimize_throw_if_noop = {self._random.randint(0, 1)}"
        if scope != "FINAL" and self._chance(0.4):  # ClickHouse stops at a skipped partition, in no fixed order
            settings += ", optimize_skip_merged_partitions = 1"
        self._add(f"OPTIMIZE TABLE {table} {scope}{deduplicate} SETTINGS {settings}")
        self._look(table)

    def _mutate(self):
        table, condition = self._table(), self._random.choice(_CONDITIONS)
        scope = f" IN {self._partition()}" if self._chance(0.25) else ""
        assignment = self._random.choice(("v = v + 1", "s = 'c'", "s = toString(v)", "v = id, s = ''"))
        choices = (
            f"ALTER TABLE {table} DELETE{scope} WHERE {condition} SETTINGS mutations_sync = 1",
            f"ALTER TABLE {table} UPDATE {assignment}{scope} WHERE {condition} SETTINGS mutations_sync = 1",
            f"DELETE FROM {table}{scope} WHERE {condition} SETTINGS lightweight_deletes_sync = 1",
        )
        pruning = "" if self._prunes else ", optimize_mutations_with_partition_pruning = 0"
        mutation = self._random.choice(choices)
        self._add(mutation + pruning)
        self._has_removed_rows = True
        self._may_have_empty_parts |= mutation == choices[0]
        self._look(table)

    def _alter(self):
        change, self._has_altered = self._random.choice(_ALTERS), True
        for table in self._tables if self._chance(0.7) else ["t"]:
            self._add(f"ALTER TABLE {table} {change} SETTINGS mutations_sync = 1")
        self._look("t")

    def _partition_command(self):
        table, self._has_dropped_parts = self._table(), True
        choices = [f"DROP {self._partition()}", f"DROP {self._part()}"]
        if len(self._tables) > 1:
            other = "u" if table == "t" else "t"
            choices += [f"REPLACE {self._partition()} FROM {other}", f"ATTACH {self._partition()} FROM {other}"] * 2
            choices += [f"MOVE {self._partition()} TO TABLE {other}"]
        if self._chance(0.1):
            self._add(f"TRUNCATE TABLE {table}")
        else:
            self._add(f"ALTER TABLE {table} {self._random.choice(choices)}")
        self._look(table)

    def _detach_and_attach(self):
        table, self._has_dropped_parts = self._table(), True
        scopes = (self._partition(), self._partition(), self._part())
        # Of two parts with equal rows, an earlier ATTACH leaves either one in detached/, so its name is not known.
        scope = self._random.choice(scopes[:2] if self._has_attached else scopes)
        self._has_attached = True
        self._add(f"ALTER TABLE {table} DETACH {scope}")
        if self._chance(0.4):
            self._random.choice((self._insert, self._mutate))()
        if self._chance(0.15):
            self._add(f"ALTER TABLE {table} DROP DETACHED {scope} SETTINGS allow_drop_detached = 1")
        self._add(f"ALTER TABLE {table} ATTACH {scope}")
        self._look(table)

    def _stopped_fetches(self):
        """Only inserts run on the replica that is behind: what else it can do depends on its progress."""
        behind = self._behind = self._random.choice(self._replicas)
        self._add("SYSTEM STOP FETCHES t", behind)
        self._insert(table="t")
        self._add("SELECT _part, * FROM t ORDER BY ALL", behind)
        # If both the quorum and a view fail, ClickHouse returns either error.
        if self._chance(0.3) and not self._has_failing_view:
            quorum = [f"insert_quorum = {len(self._replicas)}", "insert_quorum_timeout = 200"]
            self._insert(table="t", settings=quorum)
        else:
            for _ in range(self._random.randint(1, 3)):
                kinds = (self._insert, lambda: self._insert(behind), self._optimize, self._mutate)
                self._random.choice(kinds)()
        self._add("SYSTEM START FETCHES t", behind)
        self._behind = None

    def _restore(self):
        if self._has_dropped_parts:  # ClickHouse would also restore those that its cleanup has not yet removed
            return
        if self._may_have_empty_parts:  # in ClickHouse, their checksums depend on what made them
            return
        if self._has_altered or self._chance(0.5):  # a restored table numbers its ALTERs differently
            self._restore_one()
        else:
            self._restore_all()
        self._look("t")

    def _restore_one(self):
        lost = self._behind = self._random.choice(self._replicas)
        self._add("DETACH TABLE t", lost)
        self._add(f"SYSTEM DROP REPLICA '{lost}' FROM TABLE t")
        # The model's checksums cover the metadata version, so a part from before an ALTER never equals a merged one.
        kinds = (self._insert,) if self._has_altered else (self._insert, self._optimize)
        for _ in range(self._random.randint(0, 2)):
            self._random.choice(kinds)()
        self._add("ATTACH TABLE t", lost)
        self._add("SYSTEM RESTORE REPLICA t", lost)
        self._behind = None

    def _restore_all(self):
        self._add("DETACH TABLE t", *self._replicas)
        for name in self._replicas:
            self._add(f"SYSTEM DROP REPLICA '{name}' FROM ZKPATH '/t/DB/t'")
        self._add("ATTACH TABLE t", *self._replicas)
        for name in self._random.sample(self._replicas, len(self._replicas)):
            self._add("SYSTEM RESTORE REPLICA t", name)
