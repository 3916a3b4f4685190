"""The steps of remedies. The type of a step gives its text, its effect on answers, and how it is executed."""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum, StrEnum, auto

from clickhouse_sim.inspector.sources.discovery import TableName, sql_name
from replica.api import commands
from replica.protocol.quoting import backquote_if_needed, string_literal


class Action(StrEnum):
    """How a step is executed. The values are those of the output."""

    SQL = "sql"
    START = "start"
    STOP = "stop"
    SET_ZNODE = "set-znode"
    DELETE_ZNODE = "delete-znode"
    REMOVE_PART = "remove-part"
    REPAIR = "repair"
    WAIT = "wait"


class Effect(Enum):
    """What a step can do to the answers of queries. rule.py says when each is safe."""

    NONE = auto()
    FREES_NAME = auto()  # it renames the directory `name` in detached/, so a later restore does not attach it
    STOPS = auto()  # the replica stops working
    UNBLOCKS = auto()  # the replica catches up
    JOINS = auto()  # the server gets a new replica, which has none of the stops of the others
    RESUMES = auto()  # it lifts a stop, with which an operator may hold back a command
    MERGES = auto()  # as RESUMES, and merges delete the rows whose TTL has expired
    RELOADS = auto()  # the table starts again: its stops end, and its unregistered parts are detached
    FORCES = auto()  # as RELOADS, however many parts that are
    LOSES = auto()  # the replica `name` will clone another
    TRUSTS = auto()  # the lost replicas will clone the replica `name`
    DROPS = auto()  # the replica `name` loses its znodes; without a name, all do
    RESTORES = auto()  # the replica gets znodes. The first one decides the rows, and the others clone it
    DECIDES = auto()  # it can change answers, so only the operator can choose it


_ALTER = "ALTER TABLE {table}"
_ZNODES = "{path}/replicas/{name}"
_ALLOWED = " SETTINGS allow_drop_detached = 1"
_DROP_DATABASE_REPLICA = "SYSTEM DROP DATABASE REPLICA {name_literal} FROM "
_RENAME = "rename detached/{name}"
_COPY = "copy detached/{name} of {other} to detached/{text}"
_FOLDER = " in the directory of {table} on {replica}"
# Another finding, or a step that failed, can leave a table that takes inserts and then loses them.
_RESUME = "resume the inserts, unless a new check of all tables still has a step that pauses them."


class Type(Enum):
    """Each has an action, an effect, and templates for the step's `value` and `target`."""

    START_SERVER = Action.START, Effect.RELOADS
    STOP_SERVER = Action.STOP, Effect.STOPS
    WAIT = Action.WAIT, Effect.NONE
    PAUSE_INSERTS = Action.REPAIR, Effect.NONE, "pause the inserts{text}.", "pause-inserts"
    RESUME_INSERTS = Action.REPAIR, Effect.NONE, _RESUME, "resume-inserts"
    REPAIR = Action.REPAIR, Effect.UNBLOCKS, "{text}", "{name}"  # a cause outside the database
    CHANGE_KEEPER = Action.REPAIR, Effect.DECIDES, "{text}", "other-keeper"
    DISCARD_SEND = Action.REPAIR, Effect.DECIDES, "{text}", "send-queue-file"

    QUERY = Action.SQL, Effect.NONE, "{text}"
    STATEMENT = Action.SQL, Effect.DECIDES, "{text}"  # any that has no type of its own

    START_FETCHES = Action.SQL, Effect.UNBLOCKS, "SYSTEM START FETCHES {table}"
    START_SENDS = Action.SQL, Effect.UNBLOCKS, "SYSTEM START REPLICATED SENDS {table}"
    START_MERGES = Action.SQL, Effect.MERGES, "SYSTEM START MERGES {table}"
    START_TTL_MERGES = Action.SQL, Effect.MERGES, "SYSTEM START TTL MERGES {table}"
    START_QUEUES = Action.SQL, Effect.RESUMES, "SYSTEM START REPLICATION QUEUES {table}"
    START_PULLING = Action.SQL, Effect.RESUMES, "SYSTEM START PULLING REPLICATION LOG {table}"
    STOP_ACTION = Action.SQL, Effect.NONE, "SYSTEM STOP {name} {table}"
    START_DISTRIBUTED_SENDS = Action.SQL, Effect.NONE, "SYSTEM START DISTRIBUTED SENDS {table}"
    FLUSH_DISTRIBUTED = Action.SQL, Effect.NONE, "SYSTEM FLUSH DISTRIBUTED {table}"
    MODIFY_SETTING = Action.SQL, Effect.DECIDES, _ALTER + " MODIFY SETTING {name} = {text}"  # see _SETTINGS
    RESET_SETTING = Action.SQL, Effect.DECIDES, _ALTER + " RESET SETTING {name}"

    SYNC_REPLICA = Action.SQL, Effect.NONE, "SYSTEM SYNC REPLICA {table}"
    RESTART_REPLICA = Action.SQL, Effect.RELOADS, "SYSTEM RESTART REPLICA {table}"
    RESTORE_REPLICA = Action.SQL, Effect.RESTORES, "SYSTEM RESTORE REPLICA {table}"
    DROP_REPLICA = Action.SQL, Effect.DROPS, "SYSTEM DROP REPLICA {name_literal} FROM TABLE {table}"
    DROP_REPLICA_AT_PATH = Action.SQL, Effect.DROPS, "SYSTEM DROP REPLICA {name_literal} FROM ZKPATH {path_literal}"
    DROP_REPLICAS = Action.SQL, Effect.DROPS, "SYSTEM DROP REPLICA {name_literal} FROM DATABASE {database}"
    DETACH_TABLE = Action.SQL, Effect.STOPS, "DETACH TABLE {table}"
    ATTACH_TABLE = Action.SQL, Effect.RELOADS, "ATTACH TABLE {table}"
    CREATE_TABLE = Action.SQL, Effect.JOINS, "CREATE {name} IF NOT EXISTS {table}{text}"  # or a view
    CREATE_BY_HAND = Action.REPAIR, Effect.JOINS, "create {table} on {replica} {text}", "table-definition"
    DROP_TABLE = Action.SQL, Effect.DECIDES, "DROP TABLE {table} SYNC"
    RENAME_TABLE = Action.SQL, Effect.DECIDES, "RENAME TABLE {table} TO {other}"
    EXCHANGE_TABLES = Action.SQL, Effect.DECIDES, "EXCHANGE TABLES {table} AND {other}"

    KILL_MUTATION = Action.SQL, Effect.UNBLOCKS, "KILL MUTATION WHERE {where} AND mutation_id = {name_literal}"
    RESTORE_TYPE = Action.SQL, Effect.UNBLOCKS, _ALTER + " MODIFY COLUMN {identifier} {text}"  # that its parts have
    REWRITE_COLUMN = Action.SQL, Effect.DECIDES, _ALTER + " UPDATE {identifier} = {identifier} WHERE 1"

    DETACH_PARTITION = Action.SQL, Effect.DECIDES, _ALTER + " DETACH PARTITION ID {name_literal}"
    ATTACH_PARTITION = Action.SQL, Effect.DECIDES, _ALTER + " ATTACH PARTITION ID {name_literal}"
    COPY_PARTITION = Action.SQL, Effect.DECIDES, _ALTER + " REPLACE PARTITION ID {name_literal} FROM {other}"
    FORGET_PARTITION = Action.SQL, Effect.NONE, _ALTER + " FORGET PARTITION ID {name_literal}"
    ATTACH_PART = Action.SQL, Effect.DECIDES, _ALTER + " ATTACH PART {name_literal}"
    DROP_PART = Action.SQL, Effect.DECIDES, _ALTER + " DROP PART {name_literal}"
    DROP_DETACHED = Action.SQL, Effect.DECIDES, _ALTER + " DROP DETACHED PART {name_literal}" + _ALLOWED
    REMOVE_PART = Action.REMOVE_PART, Effect.DECIDES, "", "{name}"
    RENAME_DETACHED = (
        Action.REPAIR,
        Effect.FREES_NAME,
        _RENAME + " to detached/{text}" + _FOLDER + ".",
        "detached-prefix",
    )
    RETURN_DETACHED = Action.REPAIR, Effect.NONE, _RENAME + " to {text}" + _FOLDER + ".", "detached-prefix"
    COPY_DETACHED = Action.REPAIR, Effect.NONE, _COPY + _FOLDER + ", with mkdir -p and cp -al.", "detached-copy"

    MARK_LOST = Action.SET_ZNODE, Effect.LOSES, "1", _ZNODES + "/is_lost"
    UNMARK_LOST = Action.SET_ZNODE, Effect.TRUSTS, "0", _ZNODES + "/is_lost"
    FORCE_RESTORE = Action.SET_ZNODE, Effect.FORCES, "", _ZNODES + "/flags/force_restore_data"
    REGISTER_PART = Action.SET_ZNODE, Effect.NONE, "", _ZNODES + "/parts/{text}"  # the next start fetches it
    SET_METADATA_VERSION = Action.SET_ZNODE, Effect.NONE, "{text}", _ZNODES + "/metadata_version"
    RESET_LOST_COUNT = Action.SET_ZNODE, Effect.NONE, "0", "{path}/lost_part_count"
    DELETE_QUEUE_ENTRY = Action.DELETE_ZNODE, Effect.NONE, "", _ZNODES + "/queue/{text}"
    DELETE_LOG_ENTRY = Action.DELETE_ZNODE, Effect.DECIDES, "", "{path}/log/{text}"
    DELETE_LOCK = Action.DELETE_ZNODE, Effect.UNBLOCKS, "", "{path}/block_numbers/{text}"
    DELETE_QUORUM = Action.DELETE_ZNODE, Effect.NONE, "", "{path}/quorum/{text}"
    DELETE_REPLICA = Action.DELETE_ZNODE, Effect.DROPS, "", _ZNODES
    DELETE_ZNODES = Action.DELETE_ZNODE, Effect.DROPS, "", "{path}"  # of a table or a database

    CREATE_DATABASE = Action.SQL, Effect.NONE, "CREATE DATABASE IF NOT EXISTS {database}"
    JOIN_DATABASE = Action.SQL, Effect.JOINS, "CREATE DATABASE {database} ENGINE = {text}"
    SYNC_DATABASE = Action.SQL, Effect.NONE, "SYSTEM SYNC DATABASE REPLICA {database}"
    RESTORE_DATABASE = Action.SQL, Effect.NONE, "SYSTEM RESTORE DATABASE REPLICA {database}"
    DROP_DATABASE_REPLICA = Action.SQL, Effect.NONE, _DROP_DATABASE_REPLICA + "DATABASE {database}"
    DROP_DATABASE_REPLICA_AT_PATH = Action.SQL, Effect.NONE, _DROP_DATABASE_REPLICA + "ZKPATH {path_literal}"
    DROP_DATABASE = Action.SQL, Effect.DECIDES, "DROP DATABASE {database} SYNC"
    RECOVER_DATABASE = Action.SET_ZNODE, Effect.DECIDES, "42", _ZNODES + "/digest"

    def __init__(self, action: Action, effect: Effect, value: str = "", target: str = "") -> None:
        self.action, self.effect, self.templates = action, effect, (value, target)


STARTS = {
    commands.Action.FETCHES: Type.START_FETCHES,
    commands.Action.REPLICATED_SENDS: Type.START_SENDS,
    commands.Action.MERGES: Type.START_MERGES,
    commands.Action.TTL_MERGES: Type.START_TTL_MERGES,
    commands.Action.REPLICATION_QUEUES: Type.START_QUEUES,
    commands.Action.PULLING_REPLICATION_LOG: Type.START_PULLING,
}
# The effect of changing a table setting, by the start of its name. These do not decide which rows a merge keeps.
_SETTINGS = {
    ("parts_to_delay_insert", "parts_to_throw_insert", "max_parts_in_total"): Effect.NONE,
    ("prefer_fetch_merged_part_",): Effect.UNBLOCKS,
    ("always_fetch_merged_part",): Effect.RESUMES,
    ("max_replicated_merges_", "max_replicated_mutations_", "max_bytes_to_merge_"): Effect.MERGES,
    ("replicated_can_become_leader",): Effect.MERGES,
    ("replicated_max_ratio_of_wrong_parts",): Effect.FORCES,
}


@dataclass(frozen=True, slots=True)
class Step:
    """One step on the server that `replica` names. The templates of its type show which other fields it uses.

    For a whole database, the second half of `table` is "". `written` is the statement as an operator gave it. A step
    that `is_draft` has a placeholder, such as <old type>, so it can be shown but not executed.
    """

    type: Type
    replica: str = ""
    table: TableName | None = None
    name: str = ""
    text: str = ""
    path: str = ""
    other: TableName | None = None
    written: str = ""
    is_draft: bool = False

    @property
    def action(self) -> Action:
        return self.type.action

    @property
    def effect(self) -> Effect:
        if self.type in (Type.MODIFY_SETTING, Type.RESET_SETTING):
            for names, effect in _SETTINGS.items():
                if self.name.startswith(names):
                    return effect
        return self.type.effect

    @property
    def value(self) -> str:
        return self.written or self._filled(self.type.templates[0])

    @property
    def target(self) -> str:
        return self._filled(self.type.templates[1])

    def record(self) -> dict[str, str]:
        return {"action": self.action, "replica": self.replica, "target": self.target, "value": self.value}

    def _filled(self, template: str) -> str:
        database, table = self.table or ("<database>", "<table>")
        return template.format(
            replica=self.replica,
            table=sql_name(self.table) if self.table else "<table>",
            other=sql_name(self.other) if self.other else "",
            database=backquote_if_needed(database),
            where=f"database = {string_literal(database)} AND table = {string_literal(table)}",
            name=self.name,
            name_literal=string_literal(self.name),
            identifier=self.name if self.is_draft and self.name.startswith("<") else backquote_if_needed(self.name),
            text=self.text,
            path=self.path,
            path_literal=string_literal(self.path),
        )
