"""Turn the source options of the inspection commands into a source.

Each kind of source imports its modules when it is used, so that a command does not wait for the others.
"""

from __future__ import annotations

import operator
import ssl
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field, replace
from functools import cached_property, partial
from pathlib import Path
from urllib.parse import unquote

import click

from clickhouse_sim.cli.output.messages import reporting_if_slow
from clickhouse_sim.cluster.cluster import Cluster
from clickhouse_sim.cluster.folder import ClusterFolder
from clickhouse_sim.inspector.errors import InvalidSource
from clickhouse_sim.inspector.model.servers import selected_states
from clickhouse_sim.inspector.model.table import Table
from clickhouse_sim.inspector.sources.capture import Detail
from clickhouse_sim.inspector.sources.session import KeptSession
from clickhouse_sim.inspector.sources.snapshot import Row, ServerReport, Snapshot
from clickhouse_sim.inspector.sources.source import LiveSource, OnlyServersRespond, RecordedSource, Source
from replica.api.errors import ClickHouseError, UnknownTable
from replica.protocol.part_name import PartName
from replica.protocol.plurals import listed
from replica.storage.parts.stored_names import given_name, stored_path

_SERVERS_AT_ONCE = 16


@dataclass
class Origin:
    """The fields are named after the options. Raises click.UsageError for a contradiction."""

    folder: Path
    zookeeper: str | None = None
    snapshot: Path | None = None
    clickhouse: tuple[str, ...] = field(default=(), repr=False)
    digest: str | None = field(default=None, repr=False)
    tls: bool = False
    tls_ca: Path | None = None
    tls_cert: Path | None = None
    tls_key: Path | None = None
    rate: float = 5000
    clusters: tuple[str, ...] = ()
    session: KeptSession | None = None  # no option; without it, each read opens a session

    def __post_init__(self) -> None:
        uses_tls = self.tls or any(url.startswith("https:") for url in self.clickhouse)
        for is_wrong, message in (
            (self.zookeeper and self.snapshot, "Use either --zookeeper or --snapshot."),
            (self.clickhouse and self.snapshot, "Use either --clickhouse or --snapshot."),
            (
                self.clusters and (self.zookeeper or len(self.clickhouse) != 1),
                "--cluster needs a single --clickhouse URL, without --zookeeper.",
            ),
            (self.tls and not self.zookeeper, "--tls needs --zookeeper. For --clickhouse, use an https URL."),
            ((self.tls_ca or self.tls_cert) and not uses_tls, "Certificates need --tls or an https URL."),
            (self.tls_key and not self.tls_cert, "--tls-key needs --tls-cert."),
            (self.digest and ":" not in self.digest, "--digest must have the form USER:PASSWORD."),
        ):
            if is_wrong:
                raise click.UsageError(message)

    @classmethod
    def of(cls, where: Path | Origin) -> Origin:
        return where if isinstance(where, Origin) else cls(where)

    @property
    def is_local(self) -> bool:
        return not (self.zookeeper or self.snapshot or self.clickhouse)

    @property
    def name(self) -> str:
        """The address, file or folder, without credentials. Raises InvalidSource."""
        if self.clickhouse and not self.zookeeper:
            return self._external.name
        return self.zookeeper or str(self.snapshot or self.folder)

    def source(self) -> Source:
        """Raises InvalidSource and ClusterUnreachable."""
        if not self.is_local:
            return self._external
        cluster = Cluster(ClusterFolder(self.folder))  # looked up each time, because members restart
        return LiveSource(
            cluster.coordinator_address(), self.rate, partial(_local_reports, cluster), kept=self.session
        )

    def capture(self, table: str | None, detail: Detail) -> Snapshot:
        """Raises UnknownTable if `table` selects nothing, either in the znodes or on a server."""
        source = self.source()
        with reporting_if_slow(reading_notice(source.name, table)):
            snapshot = source.snapshot(table or "", detail)
        if not (snapshot.tables or _selects_something_else(snapshot)):
            require_tables(table, snapshot.tables, snapshot.unsearched)
        if self.is_local and detail is Detail.EVERYTHING:
            cluster = Cluster(ClusterFolder(self.folder))
            snapshot.servers = [_with_verified_copies(cluster, snapshot, report) for report in snapshot.servers]
        return snapshot

    @cached_property
    def _external(self) -> Source:
        if self.snapshot:
            from clickhouse_sim.inspector.sources.snapshot_file import load

            return RecordedSource(str(self.snapshot), load(self.snapshot))
        from clickhouse_sim.inspector.sources.http_server import HttpServer
        from clickhouse_sim.inspector.sources.sql.source import SqlSource

        context = self._tls_context() if self.tls or self.tls_ca or self.tls_cert else None
        servers = [HttpServer(url, context) for url in self.clickhouse]
        if not self.zookeeper:
            return SqlSource(servers, self.rate, self.clusters)
        reports = partial(_http_reports, [server.report for server in servers])
        tls = context if self.tls else None
        return LiveSource(self.zookeeper, self.rate, reports, self.digest or "", tls, kept=self.session)

    def _tls_context(self) -> ssl.SSLContext:
        try:
            context = ssl.create_default_context(cafile=self.tls_ca)
            if self.tls_cert:
                context.load_cert_chain(self.tls_cert, self.tls_key)
        except ssl.SSLError as error:
            raise InvalidSource(f"cannot load the TLS files, which must be in PEM format: {error}") from None
        return context


@contextmanager
def even_without_keeper(read: Callable[[], Snapshot]) -> Iterator[Snapshot]:
    """Yield what was read. If only the servers respond, yield their reports, and raise Keeper's error afterwards."""
    try:
        snapshot = read()
    except OnlyServersRespond as error:
        yield error.snapshot
        raise
    yield snapshot


def _selects_something_else(snapshot: Snapshot) -> bool:
    """Whether the scope is a database, a DDL queue, or a table that only the servers know."""
    from clickhouse_sim.inspector.model.copies import Catalog
    from clickhouse_sim.inspector.model.shards import send_queues

    if snapshot.ddl_logs or snapshot.named_database or selected_states(snapshot) or send_queues(snapshot):
        return True
    if any(server.not_loaded for server in snapshot.servers):  # such a server lists no table
        return True
    return bool(Catalog(snapshot, []).selected_names())


def reading_notice(what: str, table: str | None) -> str:
    if table:
        return f"Reading {what}."
    return f"Reading {what}. To read less, name a table or a path."


def require_tables(table: str | None, paths: list[str], unsearched: dict[str, str]) -> None:
    if table and not paths:
        message = f"no znodes found for table {table}"
        if hidden := listed(f"{path} ({reason})" for path, reason in unsearched.items()):
            message += f"; could not search {hidden}"
        raise UnknownTable(message)


def require_replica(replica: str | None, tables: list[Table], hosts: Iterable[str] = ()) -> None:
    names = sorted({*hosts, *(known.name for table in tables for known in table.replicas)})
    if replica is not None and names and replica not in names:
        raise click.UsageError(f"There is no replica {replica}. The replicas are {listed(names, 10)}.")


def _http_reports(readers: list[Callable[[], ServerReport]]) -> list[ServerReport]:
    with ThreadPoolExecutor(_SERVERS_AT_ONCE) as pool:
        return list(pool.map(operator.call, readers))


def _local_tables(address: str) -> dict[str, list[Row]]:
    from clickhouse_sim.inspector.sources.flight_server import system_tables
    from clickhouse_sim.inspector.sources.system_tables import COLUMNS

    return system_tables(address, COLUMNS)


def _stored_tables(root: Path) -> list[Row]:
    """Return `ServerReport.on_disk`. A table whose files cannot be listed, as in a container, is left out."""
    tables = []
    for folder in sorted(root.glob("data/*/*")):
        database = given_name("data", folder.parent.name)
        stem = f"metadata/{database}/{given_name(f'data/{database}', folder.name)}"
        with suppress(OSError):
            if stored_path(root, f"{stem}.json").exists() and not stored_path(root, f"{stem}.detached").exists():
                parts = sorted(path.name for path in folder.iterdir() if PartName.try_parse(path.name))
                tables.append(
                    {"database": unquote(folder.parent.name), "table": unquote(folder.name), "parts": parts}
                )
    return tables


def _with_verified_copies(cluster: Cluster, snapshot: Snapshot, report: ServerReport) -> ServerReport:
    from clickhouse_sim.inspector.part_copies import verified_copies
    from clickhouse_sim.inspector.sources.flight_server import system_rows

    def current() -> set[tuple[str, str, str]] | None:
        if (address := cluster.living_replicas().get(report.name)) is None:
            return None
        return {(row["database"], row["table"], row["name"]) for row in system_rows(address, "parts")}

    try:
        rows = verified_copies(snapshot, report.name, cluster.folder.data(report.name) / "data", current)
    except ClickHouseError:  # its parts are then reported as unverified
        return report
    return replace(report, verified=rows)


def _local_reports(cluster: Cluster) -> list[ServerReport]:
    from clickhouse_sim.inspector.sources.system_tables import server_report

    living = cluster.living_replicas()
    settings, reports = cluster.folder.settings(), []
    for name, address in living.items():
        try:
            reports.append(server_report(name, _local_tables(address)))
        except ClickHouseError as error:
            reports.append(ServerReport(name, error=error.message))
    may_queue = len(settings.topology.shards) > 1 or any(each.rows.get("distribution_queue") for each in reports)
    unknown = "it is not running, and its send queues may hold acknowledged rows." if may_queue else ""
    down = [
        ServerReport(name, error=unknown, is_down=True, on_disk=_stored_tables(cluster.folder.data(name) / "data"))
        for name in settings.replica_names
        if name not in living
    ]
    return [*down, *reports]
