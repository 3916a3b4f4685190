"""The optional PostgreSQL driver, and the timeout and durability of the log's connections."""

from __future__ import annotations

import socket
import subprocess
import sys
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import pytest

from clickhouse_sim.ingest.partition_log import StorageUnavailable, open_log, postgres_pool
from tests.support.paths import ROOT

pytestmark = pytest.mark.slow

ADVICE = "pip install 'clickhouse-sim[postgres]'"
OPEN = """
from clickhouse_sim.ingest.partition_log import BadSetting, PushItem, open_log
print(open_log(sys.argv[1]).push([PushItem("q", "a")])[0].status)
try:
    open_log("postgresql://log:hunter2@/log?host=" + sys.argv[1])
except BadSetting as problem:
    print(problem)
"""


def run_without(package: str, program: str, *arguments: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-c", f"import sys; sys.modules[{package!r}] = None\n{program}", *arguments]
    return subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=120)


@pytest.mark.parametrize("package", ["psycopg", "psycopg_pool"])
def test_without_the_extra_sqlite_opens_and_postgres_names_it(package: str, tmp_path: Path) -> None:
    status, error = run_without(package, OPEN, str(tmp_path / "log")).stdout.splitlines()
    assert status == "queued"
    assert "the extra `postgres`" in error
    assert error.endswith(ADVICE)
    assert "hunter2" not in error


def test_without_the_extra_the_broker_names_it(tmp_path: Path) -> None:
    chsim = "from clickhouse_sim.cli.entry import main; main()"
    served = run_without("psycopg", chsim, "broker", "serve", "--database", f"postgresql:///log?host={tmp_path}")
    (error,) = served.stderr.splitlines()
    assert (served.returncode, error.endswith(ADVICE)) == (2, True)


def test_only_the_postgres_storage_needs_the_extra() -> None:
    import_all = """
import importlib, pathlib
for package in ("clickhouse_sim", "replica", "coordinator"):
    for path in pathlib.Path(package).rglob("*.py"):
        if path.stem != "__main__" and not path.match("partition_log/postgres_*.py"):
            importlib.import_module(".".join(path.with_suffix("").parts).removesuffix(".__init__"))
"""
    imported = run_without("psycopg", import_all)
    assert imported.returncode == 0, imported.stderr


@pytest.mark.timeout(60)  # psycopg's default is longer
def test_connecting_to_a_silent_server_times_out(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("PGCONNECT_TIMEOUT", raising=False)
    monkeypatch.setattr(postgres_pool, "CONNECT_SECONDS", 2)
    with socket.create_server(("127.0.0.1", 0)) as silent, pytest.raises(StorageUnavailable, match="timeout expired"):
        open_log(f"postgresql://log@127.0.0.1:{silent.getsockname()[1]}/log")


@pytest.mark.parametrize(
    ("in_address", "variable", "expected"), [("", "", "10"), ("&connect_timeout=33", "", "33"), ("", "44", "44")]
)
def test_the_users_connect_timeout_wins(
    postgres: Callable[[], str], monkeypatch: pytest.MonkeyPatch, in_address: str, variable: str, expected: str
) -> None:
    monkeypatch.delenv("PGCONNECT_TIMEOUT", raising=False)
    if variable:
        monkeypatch.setenv("PGCONNECT_TIMEOUT", variable)
    with closing(postgres_pool.Connections(postgres() + in_address)) as pool, pool.borrow() as connection:
        (used,) = (each.val for each in connection.pgconn.info if each.keyword == b"connect_timeout")
    assert used == expected.encode()


@pytest.mark.parametrize(
    ("default", "expected"),
    [("off", "on"), ("local", "on"), ("remote_write", "on"), ("on", "on"), ("remote_apply", "remote_apply")],
)
def test_commits_are_durable_under_any_default(postgres: Callable[[], str], default: str, expected: str) -> None:
    address = f"{postgres()}&options=-c%20synchronous_commit%3D{default}"
    with closing(postgres_pool.Connections(address)) as pool:
        setting = pool.rows("SELECT reset_val, setting FROM pg_settings WHERE name = 'synchronous_commit'", ())
    assert setting == [(default, expected)]
