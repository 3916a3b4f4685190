"""Check that servers can be used and reserve them, or clean up after a verification that was killed."""

from __future__ import annotations

import os
import re
import shlex
import socket
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import PurePosixPath

import psutil

from clickhouse_sim.access.redaction import hide
from clickhouse_sim.sql.query.mirror.definitions import quoted
from clickhouse_sim.sql.text.references import TableName
from clickhouse_sim.verify.backends.proxy.ownership.ledger import PREFIX, Ledger, Object, table_claim
from clickhouse_sim.verify.backends.proxy.ownership.replication import is_in_use
from clickhouse_sim.verify.options import Options, without_password
from clickhouse_sim.verify.options.errors import BadOptions
from clickhouse_sim.verify.reading.connection import CATALOGS, Server, literals
from clickhouse_sim.verify.statements.description import Refusal
from replica.api.errors import AccessDenied, ClickHouseError, NetworkError, SqlSyntaxError
from replica.protocol.plurals import listed
from replica.protocol.quoting import backquote

WRONG_ACCOUNT = ("UNKNOWN_USER", "WRONG_PASSWORD", "REQUIRED_PASSWORD", "AUTHENTICATION_FAILED")

_NAMED_TABLES = 20
_GRANTS = ("CREATE TABLE", "DROP TABLE", "DROP VIEW", "INSERT", "SELECT")
_DATABASE_GRANTS = ("CREATE DATABASE", "DROP DATABASE")
_SYSTEM_TABLES = ("clusters", "events", "macros", "mutations", "parts", "replicas", "zookeeper")
_NOT_ALLOWED = (164, 291, 392, 497)


@contextmanager
def reserved(options: Options) -> Iterator[list[Ledger]]:
    """Yield a ledger for each server, and then remove all that it lists. Raises BadOptions."""
    ledgers = _ledgers(options)
    for ledger in ledgers:
        with explained(ledger.server, options):
            _check_grants(ledger, options.database)
            _check_unlocked(ledger, options)
            _check_unused(ledger, options.database)
    with ExitStack() as stack:
        for ledger in ledgers:
            with explained(ledger.server, options):
                _check_unlocked(ledger, options)  # two URLs may lead to one server
                ledger.lock()
                stack.enter_context(_closing(ledger, options))
                ledger.open(_owner(os.getpid()))
                _check_unused(ledger, options.database)  # another verification may have started meanwhile
                _rehearse(ledger, options.database)
        yield ledgers


def clean_up(options: Options) -> Iterator[str]:
    """Remove what a killed verification has left, and yield a line for each step. Raises BadOptions."""
    for ledger in (ledgers := _ledgers(options)):
        with explained(server := ledger.server, options):
            if ledger.table.database not in (databases := _databases(server)):
                others = [name.removeprefix(PREFIX)[1:] for name in databases if name.startswith(PREFIX)]
                yield f"{server.url}: nothing to remove"
                yield from (f"{server.url}: if another one was killed, run {_command(options, n)}" for n in others)
                continue
            ledger.load()
            _check_ended(ledger)
            yield from (f"{server.url}: {sql}" for sql in ledger.close())
            for name in sorted(ledger.others):
                doubt = f"which an unfinished statement may have made. If so, run DROP TABLE {quoted(name)}"
                yield f"{server.url}: kept {name}, {doubt if ledger.is_pending(name) else 'which the ledger lacks'}"
    with explained(server, options):
        for path in sorted({path for ledger in ledgers for path in ledger.names(Object.PATH)}):
            if is_in_use(PurePosixPath(path), server):
                yield f"ZooKeeper still has {path}. If no server has a table there, use SYSTEM DROP REPLICA"


@contextmanager
def explained(server: Server, options: Options) -> Iterator[None]:
    """Turn an error of the server into BadOptions, with the next step."""
    try:
        yield
    except ClickHouseError as error:
        advice = "See the server's log"
        if error.name in WRONG_ACCOUNT:
            advice = "Give the account in the URL, or in CLICKHOUSE_USER and CLICKHOUSE_PASSWORD"
        elif error.code in _NOT_ALLOWED:
            own = f"{options.database}.* and {PREFIX}_{options.database}.*, and SELECT on system.*"
            advice = f"The user {server.user} needs all privileges on {own if options.database else '*.*'}"
            if error.name == AccessDenied.name:
                advice = f"Grant that. {advice}"
        elif isinstance(error, NetworkError) and server.version:  # the address has worked before
            advice = (
                "If the server is running, a statement may still be using the table. Find it in system.processes, "
                "wait for it or end it with KILL QUERY, and repeat this command"
            )
        elif isinstance(error, NetworkError):
            advice = "Check that the server is running, and that this is the port of its HTTP interface"
        raise BadOptions(f"--against {server.url}: {error.message} ({error.name}). {advice}") from None


def _ledgers(options: Options) -> list[Ledger]:
    if not re.fullmatch(r"[\w-]{0,100}", options.database, re.ASCII) or options.database.startswith(PREFIX):
        raise BadOptions(f"--database takes up to 100 letters, digits, - and _, and must not begin with {PREFIX}")
    servers = [Server.at(url, f"r{number}") for number, url in enumerate(options.against, start=1)]
    for server in servers:
        if server.password not in (server.user, server.host, options.database, "default"):  # reports need these
            hide(server.password)
        if server.password:
            hide(server.basic_account)
        with explained(server, options):
            server.log_in()
    return [Ledger(server, options.database) for server in servers]


def _check_grants(ledger: Ledger, database: str) -> None:
    """Since 24.11, this can be asked without creating anything. `_rehearse` covers earlier ClickHouse releases."""
    own, used = backquote(ledger.table.database), backquote(database or ledger.server.database)
    grants = [f"{name} ON {own}.*" for name in (*_GRANTS, *_DATABASE_GRANTS)]
    grants += [f"{name} ON {used}.*" for name in (*_GRANTS, *(_DATABASE_GRANTS if database else ()))]
    grants += [] if database else ["SHOW TABLES ON *.*"]
    with suppress(SqlSyntaxError):
        if missing := [grant for grant in grants if ledger.server.column(f"CHECK GRANT {grant}") == ["0"]]:
            raise AccessDenied(f"These grants are missing: {', '.join(missing)}")


def _rehearse(ledger: Ledger, database: str) -> None:
    """Create the database, and send each kind of statement that a run needs."""
    server, name = ledger.server, TableName(database or ledger.server.database, f"{PREFIX}_{ledger.table.table}")
    if database:
        try:
            ledger.create_database(database)
        except Refusal as refusal:
            raise BadOptions(f"--database {database} cannot be used on {server.url}: {refusal.message}") from None
    ledger.claim([table_claim(name)])
    server.query(f"CREATE TABLE {quoted(name)} (x UInt8) ENGINE = MergeTree ORDER BY x")
    ledger.confirm([name])
    actions = ("SYSTEM START MERGES", "SYSTEM START REPLICATION QUEUES", "SYSTEM SYNC REPLICA", "OPTIMIZE TABLE")
    reads = (f"SELECT * FROM system.{table} LIMIT 0" for table in _SYSTEM_TABLES)
    for sql in (*(f"{action} {quoted(name)}" for action in actions), *reads):
        try:
            server.query(sql)
        except ClickHouseError as error:
            if error.code in _NOT_ALLOWED:  # the privilege is checked before the rest
                raise


def _check_unused(ledger: Ledger, database: str) -> None:
    server = ledger.server
    databases = set(_databases(server)) - {ledger.table.database}
    if database in databases:
        raise BadOptions(f"--database {database} already exists on {server.url}. Name one that verify can create")
    if database:
        if PREFIX in databases:
            raise BadOptions(
                f"Another verification has reserved all of {server.url}. Wait for it, or give each its own "
                f"--database. If it was killed, run chsim verify-clean --against {server.url}"
            )
        return
    where = f"database IN {literals(databases.difference(CATALOGS))} AND NOT is_temporary"
    if tables := sorted(map(".".join, server.rows(f"SELECT database, name FROM system.tables WHERE {where}"))):
        raise BadOptions(
            f"{server.url} has tables: {listed(tables, _NAMED_TABLES)}. Use an empty server, or add "
            "--database NAME to keep the program within a new database"
        )


def _check_unlocked(own: Ledger, options: Options) -> None:
    server = own.server
    if own.table.database not in _databases(server):
        return
    other = Ledger(server, options.database)
    other.load()
    _check_ended(other)
    origin = ", which may be starting right now,"
    for owner in other.names(Object.OWNER):
        origin = f" on {owner.split()[0]}, last active at {time.ctime(other.last_write)},"
    raise BadOptions(
        f"A verification{origin} has left objects on {server.url}. Unless it is still running, remove them with: "
        f"{_command(options, options.database)} (which runs {'; '.join([*other.removals(), *other.own_removals()])})"
    )


def _check_ended(ledger: Ledger) -> None:
    for owner in ledger.names(Object.OWNER):
        with suppress(psutil.Error):
            pid = int(owner.split()[-2])
            if owner == _owner(pid) and psutil.Process(pid).status() != psutil.STATUS_ZOMBIE:
                advice = "Name each server once" if pid == os.getpid() else "Wait for it"
                raise BadOptions(
                    f"A verification is running on {ledger.server.url}, in process {pid}. {advice}, or give each "
                    "verification its own --database"
                )


@contextmanager
def _closing(ledger: Ledger, options: Options) -> Iterator[None]:
    """A failure of the clean-up does not hide the usage error that preceded it."""
    earlier = ""
    try:
        yield
    except BadOptions as error:
        earlier = f"{error}. "
        raise
    finally:
        try:
            _close_despite_signal(ledger)
        except ClickHouseError as error:
            raise BadOptions(
                f"{earlier}Cannot clean up {ledger.server.url}: {error.message} ({error.name}). When that is solved, "
                f"run {_command(options, options.database)}"
            ) from None


def _close_despite_signal(ledger: Ledger) -> None:
    try:
        ledger.close()
    except KeyboardInterrupt:
        ledger.close()
        raise


def _command(options: Options, database: str) -> str:
    words = [word for url in options.against for word in ("--against", without_password(url))]
    return shlex.join(["chsim", "verify-clean", *words, *(("--database", database) if database else ())])


def _owner(pid: int) -> str:
    return f"{socket.gethostname()} {pid} {psutil.Process(pid).create_time() - psutil.boot_time():.2f}"


def _databases(server: Server) -> Sequence[str]:
    return server.column("SELECT name FROM system.databases")
