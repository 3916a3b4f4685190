"""The statements that run under faults. Each has its own database, with the table `t` and for some `u`."""

from dataclasses import dataclass, field, replace

# No merges in the background. The tables are so small that one unexpected part would keep them from starting.
_TABLE = """CREATE TABLE {0} (p UInt16, k String)
ENGINE = ReplicatedMergeTree('/faults/{{database}}/{0}', '{{replica}}') PARTITION BY p ORDER BY k
SETTINGS max_bytes_to_merge_at_max_space_in_pool = 1, replicated_max_ratio_of_wrong_parts = 1"""
_VIEW = "CREATE MATERIALIZED VIEW v TO u AS SELECT p, k FROM t"

_OLD = "INSERT INTO t VALUES (1, 'old')"
_NEW = "INSERT INTO t VALUES (1, 'new')"
_TWO_OLD = f"{_OLD}, (2, 'older')"
_SOURCE = "INSERT INTO u VALUES (1, 'new')"
_DETACH = "ALTER TABLE t DETACH PARTITION 1"
# Long enough for a session to expire, and for the other replica to notice that after the backoff of its fetch.
_QUORUM = {"insert_quorum": 2, "insert_quorum_timeout": 20000}


@dataclass(frozen=True)
class Operation:
    statement: str
    setup: tuple[str, ...] = ()
    settings: dict = field(default_factory=dict)
    tables: tuple[str, ...] = ("t",)
    has_view: bool = False
    replica: str = "r1"  # runs the statement. The fault always hits r1.
    uses_queue: bool = True  # r1's queue does some of the work
    reconnects: bool = False  # the statement continues in r1's next session
    is_interrupted: bool = False  # it would continue, but its time limit or KILL QUERY ends it
    is_cancelled: bool = False  # KILL QUERY follows an outage's start

    @property
    def schema(self):
        statements = [_TABLE.format(table) for table in self.tables]
        if self.has_view:
            statements.append(_VIEW)
        return ";".join(statements)


def _insert(statement=_NEW, setup=(_OLD,), **others):
    return Operation(statement, setup, uses_queue=False, reconnects=True, **others)


def _with_source(statement):
    return Operation(statement, (_OLD, _SOURCE), tables=("t", "u"))


def _without_retries(insert):
    return replace(insert, settings={**insert.settings, "insert_keeper_max_retries": 0}, reconnects=False)


_INSERTS = {
    "insert": _insert(setup=()),
    "token": _insert(settings={"insert_deduplication_token": "token"}),
    "async": _insert(settings={"async_insert": 1}),
    "partitions": _insert(f"{_NEW}, (2, 'two')", (_TWO_OLD,)),
    "view": _insert(tables=("t", "u"), has_view=True),
    "quorum": _insert(settings=_QUORUM),
    "select": _insert("INSERT INTO t SELECT * FROM u", (_OLD, _SOURCE), tables=("t", "u")),
}
OPERATIONS = {
    **_INSERTS,
    **{f"{name}0": _without_retries(insert) for name, insert in _INSERTS.items()},
    "deadline": _insert(settings={"max_execution_time": 2}, is_interrupted=True),
    "cancel": _insert(is_interrupted=True, is_cancelled=True),
    "delete": Operation(
        "ALTER TABLE t DELETE IN PARTITION 1 WHERE k = 'old'", (f"{_OLD}, (1, 'new')",), {"mutations_sync": 1}
    ),
    "add-column": Operation("ALTER TABLE t ADD COLUMN c UInt8", (_OLD,)),
    "drop": Operation("ALTER TABLE t DROP PARTITION 1", (_OLD,)),
    "drop-two": Operation("ALTER TABLE t DROP PARTITION 1, DROP PARTITION 2", (_TWO_OLD,)),
    "truncate": Operation("TRUNCATE TABLE t", (_OLD,)),
    "replace": _with_source("ALTER TABLE t REPLACE PARTITION 1 FROM u"),
    "move": _with_source("ALTER TABLE u MOVE PARTITION 1 TO TABLE t"),
    "attach-from": _with_source("ALTER TABLE t ATTACH PARTITION 1 FROM u"),
    "attach": _insert("ALTER TABLE t ATTACH PARTITION 1", (_NEW, _DETACH)),
    "attach-two": _insert("ALTER TABLE t ATTACH PARTITION 1", (_NEW, "INSERT INTO t VALUES (1, 'two')", _DETACH)),
    "merge": Operation("OPTIMIZE TABLE t PARTITION 1 FINAL", (_OLD, _NEW)),
    "fetch": Operation(_NEW, replica="r2", reconnects=True),
    "quorum-fetch": Operation(_NEW, settings=_QUORUM, replica="r2", reconnects=True),
}
