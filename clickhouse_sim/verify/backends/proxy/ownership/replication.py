"""Keep ZooKeeper paths and clusters from leading to tables or servers outside the verification."""

from __future__ import annotations

import re
from collections.abc import Sequence
from contextlib import suppress
from pathlib import PurePosixPath

from clickhouse_sim.sql.text.references import TableName
from clickhouse_sim.verify.backends.proxy.catalog import Table
from clickhouse_sim.verify.backends.proxy.ownership.ledger import Claim, Ledger, Object
from clickhouse_sim.verify.reading.connection import Server
from clickhouse_sim.verify.statements.description import Refusal
from replica.api.errors import KeeperException, UnknownTable
from replica.definition.sql_engine.syntax import Node, children, string_of
from replica.protocol.quoting import string_literal

_MACRO = re.compile(r"\{([^{}]*)\}")
_MACRO_LEVELS = 10  # Macros.cpp
_UUID = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")
_OWN_PATH = "Put {database} or {uuid} into the path"


class Replication:
    """Methods raise Refusal.

    `free_paths` were unused when this run first needed them. Each has the names of the run's replicas, including
    those whose znodes exist without a table: during CREATE, and after DROP without SYNC.
    """

    def __init__(self, ledgers: Sequence[Ledger]) -> None:
        self._ledgers = ledgers
        self._macros = {own: own.server.mapping("SELECT macro, substitution FROM system.macros") for own in ledgers}
        self._members: dict[tuple[str, Ledger], list[Ledger]] = {}
        self.free_paths: dict[PurePosixPath, set[str]] = {}

    def members(self, cluster: str, initiator: Ledger) -> list[Ledger]:
        """Return the servers of a cluster, all of which must be among those of `--against`."""
        name = self._expanded(cluster, initiator)
        if (name, initiator) not in self._members:
            self._members[name, initiator] = self._read_members(name, initiator)
        return self._members[name, initiator]

    def _read_members(self, cluster: str, initiator: Ledger) -> list[Ledger]:
        sql = "SELECT host_name, port, shard_num, default_database, is_local FROM system.clusters WHERE cluster = "
        hosts = {ledger: ledger.server.rows(sql + string_literal(cluster)) for ledger in self._ledgers}
        if not hosts[initiator]:
            raise Refusal(f"system.clusters has no cluster {cluster!r}")
        members: list[Ledger] = []
        for host, port, shard, database, _ in hosts[initiator]:
            if shard != "1" or database:
                raise Refusal(f"the cluster {cluster} has several shards or a default_database")
            for ledger, rows in hosts.items():
                # An old ClickHouse release counts every port of its host as local.
                has_port = not ledger.server.is_legacy or ledger.server.native_port in (0, int(port))
                if ledger not in members and has_port and [host, port, shard, database, "1"] in rows:
                    members.append(ledger)
                    break
            else:
                raise Refusal(
                    f"the cluster {cluster} has the server {host}:{port}, which no --against names. Add --against "
                    "with its HTTP URL"
                )
        return members

    def claim_path(self, engine: Node, table: TableName, ledger: Ledger) -> None:
        """Claim the ZooKeeper path of a new table, or raise Refusal if it is in use.

        A table with the path of an existing one would become its replica.
        """
        text, replica = (
            self._expanded(argument, ledger, database=table.database, table=table.table)
            for argument in _path_and_replica(engine, ledger.server)
        )
        if not text.startswith("/") or "{" in text.replace("{uuid}", ""):
            raise Refusal(f"the ZooKeeper path {text} has a macro that the server lacks, or does not begin with /")
        if (path := PurePosixPath(text)) in self.free_paths:
            if "{uuid}" not in text:
                self._check_replicas(path, ledger.server)
            self.free_paths[path].add(replica)
            return
        self._check_unreserved(path, ledger)
        if is_in_use(path, ledger.server):
            raise Refusal(f"another table uses the ZooKeeper path {path}, or one above or below it. {_OWN_PATH}")
        if "{uuid}" not in text and str(path) not in ledger.names(Object.PATH):
            ledger.claim([Claim(Object.PATH, str(path))])
            self._check_unreserved(path, ledger)  # in a race, at least one of the two now sees the other
        self.free_paths[path] = {replica}

    def check_table(self, table: Table) -> None:
        """Raise Refusal if a table may have a replica outside the verification.

        A change to a replicated table reaches every replica of its path.
        """
        if not table.path:
            return
        # The server's configuration may have given it a path that `claim_path` could not foresee.
        if PurePosixPath(table.path) not in self.free_paths and not _UUID.search(table.path):
            raise Refusal(f"{table.name} may share the ZooKeeper path {table.path}. Give the path in its ENGINE")
        self._check_replicas(PurePosixPath(table.path), table.server)

    def _check_replicas(self, path: PurePosixPath, server: Server) -> None:
        own = self.free_paths.setdefault(path, set())
        for ledger in self._ledgers:
            own.update(table.replica for table in ledger.tables.values() if PurePosixPath(table.path) == path)
        if _UUID.search(str(path)):
            own.update(*(names for pattern, names in self.free_paths.items() if "{uuid}" in str(pattern)))
        if foreign := _replicas(path, server) - own:
            raise Refusal(
                f"the replica {min(foreign)}, which this verification did not create, has joined the ZooKeeper path "
                f"{path}. {_OWN_PATH}"
            )

    def _check_unreserved(self, path: PurePosixPath, ledger: Ledger) -> None:
        for other in map(PurePosixPath, ledger.paths_of_others()):
            if path.is_relative_to(other) or other.is_relative_to(path):
                raise Refusal(f"another verification uses the ZooKeeper path {other}. {_OWN_PATH}")

    def _expanded(self, text: str, ledger: Ledger, **special: str) -> str:
        macros = special | self._macros[ledger]
        for _ in range(_MACRO_LEVELS):
            text = _MACRO.sub(lambda macro: macros.get(macro[1], macro[0]), text)
        return text


def has_path(engine: Node) -> bool:
    """Return False if the arguments of a replicated engine are at most columns."""
    first = children(engine, "arguments")[:1]
    return bool(first) and first[0]["type"] != "Identifier" and first[0].get("name") != "tuple"


def _path_and_replica(engine: Node, server: Server) -> tuple[str, str]:
    if has_path(engine):
        path, *others = map(string_of, children(engine, "arguments"))
        if path is None:
            raise Refusal("its ZooKeeper path is not a string literal")
        return path, next(iter(others), None) or ""
    defaults = {}
    with suppress(UnknownTable):
        defaults = server.mapping("SELECT name, value FROM system.server_settings WHERE name LIKE 'default_replica%'")
    return defaults.get("default_replica_path", "/{uuid}"), defaults.get("default_replica_name", "{replica}")


def _replicas(path: PurePosixPath, server: Server) -> set[str]:
    try:
        return set(server.children(f"{path}/replicas"))
    except KeeperException as error:
        if "No node" in error.message:  # later releases return no rows
            return set()
        raise


def is_in_use(path: PurePosixPath, server: Server) -> bool:
    try:
        for parent, name in zip(reversed(path.parents), path.parts[1:], strict=True):
            names = server.children(str(parent))
            if {"replicas", "metadata"}.issubset(names):
                return True
            if name not in names:
                return False
        return bool(server.children(str(path)))
    except UnknownTable:
        raise Refusal("a replicated table needs ZooKeeper or Keeper, and the server has none configured") from None
