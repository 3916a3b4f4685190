"""The facts that a cure can depend on and that a snapshot does not show."""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum

from clickhouse_sim.inspector.model.table import Table
from clickhouse_sim.inspector.sources.discovery import sql_name
from replica.protocol.plurals import listed
from replica.protocol.quoting import string_literal
from replica.storage.parts.file_names import escape_for_file_name

_PARTS_CHECKED_BY_NAME = 10


class Unknown(StrEnum):
    """The values are those of the output."""

    OLD_DETACHED_PARTS = "old-detached-parts"
    PART_TO_ATTACH = "part-to-attach"
    LOADED_PARTS = "loaded-parts"  # of a running replica
    STORED_PARTS = "stored-parts"  # of a stopped one
    TABLE_AT_START = "table-at-start"
    DETACHED_TABLE = "detached-table"  # on a running server that does not list its detached tables
    DEFINITION = "definition"
    OTHER_STOPS = "other-stops"
    PARTS_TO_FETCH = "parts-to-fetch"  # the only copies of their rows
    REMAINING_PARTS = "remaining-parts"  # the copies that are left when the steps have removed others


# What the first run assumes, the other case, and the query that distinguishes them.
_TEXTS = {
    Unknown.OLD_DETACHED_PARTS: (
        "detached/ on {replica} has no older part of {partition}.",
        "detached/ on {replica} has an older part of {partition}",
        "SELECT name, reason FROM system.detached_parts WHERE {where}{in_partition}",
    ),
    Unknown.PART_TO_ATTACH: (
        "{subject} is in detached/ on {replica}, with the rows of its block numbers.",
        "{subject} is not in detached/ on {replica}",
        "SELECT name FROM system.detached_parts WHERE {where} AND name = {literal}",
    ),
    Unknown.LOADED_PARTS: (
        "{replica} has the parts that it has registered.",
        "{replica} lacks parts that it has registered",
        "SELECT name FROM system.zookeeper WHERE path = {parts} "
        "AND name NOT IN (SELECT name FROM system.parts WHERE {where})",
    ),
    Unknown.STORED_PARTS: (
        "The disk of {replica} still has the parts that it has registered.",
        "the disk of {replica} has lost its parts",
        "ls /var/lib/clickhouse/data/{folder}/",
    ),
    Unknown.TABLE_AT_START: (
        "The server of {replica} is stopped, and attaches the table when it starts.",
        "{replica} has detached or dropped the table, or cannot load it, as with a wrong macro",
        "SELECT is_readonly, zookeeper_exception FROM system.replicas WHERE {where}",
    ),
    Unknown.DETACHED_TABLE: (
        "{replica} has detached the table, and still has its definition and its parts.",
        "{replica} has lost its disk",
        "SHOW CREATE TABLE {table} -- it fails with code 390 if the disk is lost",
    ),
    Unknown.DEFINITION: (
        "CREATE TABLE on {replica} has the table's columns, keys, path and replica name.",
        "CREATE TABLE on {replica} differs from the table in ZooKeeper",
        "SELECT name, value FROM system.zookeeper WHERE path = {path} AND name IN ('columns', 'metadata')",
    ),
    Unknown.OTHER_STOPS: (
        "No action is stopped except those that the servers report.",
        "SYSTEM STOP holds the other actions on {subject}",
        "SELECT * FROM system.replication_queue WHERE {where} "
        "-- on every replica and after the steps, because no table lists the stops. `chsim check` does that too.",
    ),
    Unknown.PARTS_TO_FETCH: (
        "{replica} has intact files of {names}, of which there is no other copy.",
        "{replica} has damaged files in {names}, of which there is no other copy",
        "{check}",
    ),
    Unknown.REMAINING_PARTS: (
        "{replica} has intact files of {names}.",
        "{replica} has damaged files in {names}",
        "{check}",
    ),
}


@dataclass(frozen=True, slots=True)
class Fact:
    """`subject` is a part name or a partition id, where "" stands for all partitions, or a list of replicas.

    `parts` are those whose files were not read, named as on the server.
    """

    kind: Unknown
    replica: str
    subject: str = ""
    parts: tuple[str, ...] = ()

    @property
    def label(self) -> str:
        """The value of --confirm for this fact."""
        return f"{self.kind}:{self.replica}"

    def texts(self, table: Table, default_name: tuple[str, str]) -> tuple[str, str, str]:
        """Return the assumption as a sentence, the other case as a clause, and the query to run on the replica."""
        own = next((replica.table_name for replica in table.replicas if replica.name == self.replica), None)
        name = own or default_name
        check = f"CHECK TABLE {sql_name(name)}"
        if len(self.parts) <= _PARTS_CHECKED_BY_NAME:
            check = "; ".join(f"{check} PART {string_literal(part)}" for part in self.parts)
        values = {
            "check": check,
            "table": sql_name(name),
            "names": listed(self.parts),
            "replica": self.replica,
            "subject": self.subject,
            "literal": string_literal(self.subject),
            "partition": f"partition {self.subject}" if self.subject else "any partition",
            "in_partition": f" AND partition_id = {string_literal(self.subject)}" if self.subject else "",
            "where": f"database = {string_literal(name[0])} AND table = {string_literal(name[1])}",
            "path": string_literal(table.path),
            "parts": string_literal(f"{table.path}/replicas/{self.replica}/parts"),
            "folder": "/".join(map(escape_for_file_name, name)),
        }
        assumed, otherwise, query = (template.format_map(values) for template in _TEXTS[self.kind])
        return assumed, otherwise, query
