"""The engine's process: isolation of sessions, limits, restarts and confinement."""

import gc
import socket
import subprocess
import sys
import threading
import time
from pathlib import Path

import psutil
import pytest

from replica.api.errors import (
    Aborted,
    AccessDenied,
    ClickHouseError,
    QueryWasCancelled,
    UnknownTable,
    error_from_json,
)
from replica.definition.sql_engine import process
from replica.definition.sql_engine.engine import ENGINE, SqlEngine, connect
from replica.definition.sql_engine.guard import check_access
from replica.definition.sql_engine.landlock import landlock_version
from replica.definition.sql_engine.port import Limits
from replica.definition.sql_engine.syntax import parse
from tests.support.paths import ROOT

ENDLESS = "SELECT sum(cityHash64(number)) FROM system.numbers"
FILE_ACCESS = [
    "SELECT file('{path}')",
    "SELECT * FROM file('{path}', LineAsString)",
    "SELECT * APPLY file FROM (SELECT '{path}')",
    "SELECT arrayMap(file, ['{path}'])",
    "SELECT * FROM format(Values, 'a String', $$(file('{path}'))$$)",
    "SELECT 1 INTO OUTFILE '{path}' TRUNCATE",
    "INSERT INTO FUNCTION file('{path}', CSV) SELECT 1",
    "SELECT 1 FORMAT Template SETTINGS format_template_row = '{path}'",
    "CREATE TEMPORARY TABLE t (a String DEFAULT file('{path}')) ENGINE = Memory",
]


def query(sql, engine=ENGINE):
    with engine.connect() as connection:
        return connection.query(sql).text


def test_a_session_leaves_nothing_to_the_next():
    with connect() as connection:
        connection.set({"max_block_size": "7"})
        connection.query("CREATE TEMPORARY TABLE t (a Int8)")
        assert connection.load("INSERT INTO t", "CSV", [b"1\n", b"", b"2\n"]) == 2
    with connect() as connection:
        assert connection.query("SELECT getSetting('max_block_size')").text == "65409\n"
        with pytest.raises(UnknownTable):
            connection.query("SELECT * FROM t")


@pytest.mark.real_time
def test_a_connection_can_be_closed_while_another_opens(monkeypatch):
    """The garbage collector does that when it finalizes an abandoned generator."""
    engine, socketpair = SqlEngine(), socket.socketpair
    abandoned = engine.connect()

    def collect_garbage():
        abandoned.__exit__(None, None, None)
        return socketpair()

    monkeypatch.setattr(socket, "socketpair", collect_garbage)
    opening = threading.Thread(target=lambda: engine.connect().__exit__(None, None, None), daemon=True)
    opening.start()
    opening.join(30)
    assert not opening.is_alive()
    engine.stop()


def test_a_connection_that_the_collector_closes_does_not_stop_the_engine():
    def reader():
        with connect() as connection:
            yield connection.query("SELECT 1")

    cycle = [reader()]
    cycle += [next(cycle[0]), cycle]
    del cycle
    gc.collect()
    assert query("SELECT 2") == "2\n"


def test_an_error_keeps_its_code_between_processes_even_with_binary_text():
    with pytest.raises(ClickHouseError) as caught:
        query("SELECT throwIf(1, '\udcff (OTHER)')")
    error = error_from_json(caught.value.to_json())
    assert (error.code, error.name) == (395, "FUNCTION_THROW_IF_VALUE_IS_NON_ZERO")
    assert error.message.startswith("\\xff (OTHER)")


@pytest.mark.real_time
def test_cancel_and_an_abandoned_stream_end_their_queries():
    with connect() as connection:
        threading.Timer(0.05, connection.cancel).start()
        with pytest.raises(QueryWasCancelled):
            connection.query(ENDLESS)
    with connect() as connection:
        assert next(connection.stream("SELECT * FROM system.numbers", "TSV")).text.startswith("0\n1\n")
    while query("SELECT count() FROM system.processes") != "1\n":
        time.sleep(0.01)


@pytest.fixture
def impatient_engine(monkeypatch):
    monkeypatch.setattr(process, "_SILENCE_SECONDS", 0.05)
    monkeypatch.setattr(process, "_PROBE_SECONDS", 0.4)
    engine = SqlEngine()
    yield engine
    engine.stop()


@pytest.mark.slow
@pytest.mark.real_time
@pytest.mark.parametrize("sql", ["SELECT 1", f"SELECT 1 -- {'x' * 2**22}"], ids=["receiving", "sending"])
def test_a_frozen_engine_is_reported_and_replaced(impatient_engine, sql):
    assert query("SELECT 1", impatient_engine) == "1\n"
    frozen = psutil.Process(impatient_engine.start().pid)
    frozen.suspend()
    assert f"(pid {frozen.pid}) is frozen" in impatient_engine.fault()
    with pytest.raises(Aborted, match=r"was frozen.*try again"):
        query(sql, impatient_engine)
    assert not frozen.is_running()
    assert query("SELECT 1", impatient_engine) == "1\n"
    assert impatient_engine.fault() == ""


@pytest.mark.slow
@pytest.mark.real_time
def test_an_engine_that_starts_or_runs_a_long_query_is_not_frozen(impatient_engine):
    assert query("SELECT sleep(2.5)", impatient_engine) == "0\n"
    with pytest.raises(ClickHouseError, match="Timeout exceeded"):
        query(f"{ENDLESS} SETTINGS max_execution_time = 2.5", impatient_engine)


@pytest.mark.slow
@pytest.mark.real_time
def test_limits_and_restart():
    engine = SqlEngine(Limits(seconds=1, memory_bytes=2**29))
    try:
        for sql, code in ((ENDLESS, 159), ("SELECT repeat(toString(number), 9000) FROM numbers(20000)", 241)):
            with pytest.raises(ClickHouseError) as caught:
                query(sql, engine)
            assert caught.value.code == code
        first = engine.start()
        with engine.connect() as connection:
            psutil.Process(first.pid).kill()
            with pytest.raises(Aborted, match="try again"):
                connection.query(ENDLESS)
        assert query("SELECT 1", engine) == "1\n"
        assert not first.scratch.exists()
    finally:
        engine.stop()


@pytest.mark.slow
@pytest.mark.real_time
def test_the_engine_and_its_files_end_with_a_killed_parent():
    program = (
        "import os; from replica.definition.sql_engine.engine import ENGINE;"
        "from replica.definition.sql_engine.syntax import parse;"
        "parse('SELECT 1'); print(ENGINE.process.pid, ENGINE.process.scratch, flush=True); os.kill(os.getpid(), 9)"
    )
    pid, scratch = subprocess.run(
        [sys.executable, "-c", program], cwd=ROOT, capture_output=True, text=True
    ).stdout.split()
    while any(each.pid == int(pid) and each.info["status"] != "zombie" for each in psutil.process_iter(["status"])):
        time.sleep(0.02)
    assert list(Path(scratch).parent.glob(f"{Path(scratch).name}*")) == []


@pytest.mark.parametrize("sql", [*FILE_ACCESS, "INSERT INTO t FROM INFILE '{path}'", "SELECT * FROM Python(x)"])
def test_the_guard_refuses_external_access(sql):
    with pytest.raises(AccessDenied, match="cannot use files or the network"):
        check_access(parse(sql))


@pytest.mark.skipif(not landlock_version(), reason="this kernel has no Landlock")
@pytest.mark.parametrize("sql", FILE_ACCESS)
def test_files_are_out_of_reach_without_the_guard(sql, tmp_path):
    path = tmp_path / "private.txt"
    path.write_text("private")
    with pytest.raises(ClickHouseError, match=r"Permission denied|Not enough privileges|should not be changed"):
        query(sql.format(path=path))
    assert path.read_text() == "private"


def test_the_network_is_out_of_reach_without_the_guard():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        with pytest.raises(AccessDenied):
            query(f"DESCRIBE url('http://127.0.0.1:{listener.getsockname()[1]}/', CSV)")
        listener.setblocking(False)
        with pytest.raises(BlockingIOError):
            listener.accept()
