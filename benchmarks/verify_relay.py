"""A program that reads 100 MB from PostgreSQL, directly and through the relay of `chsim verify`."""

from __future__ import annotations

import statistics
import sys
import tracemalloc
from contextlib import closing

import psycopg

from benchmarks.postgres_server import postgres_binaries, postgres_server
from benchmarks.processes import LOOPBACK, NotMeasured, free_ports
from benchmarks.report import Row, compared
from clickhouse_sim.verify.history.statements import History
from clickhouse_sim.verify.options import Options
from clickhouse_sim.verify.program.confinement.sharing import SharingMonitor
from clickhouse_sim.verify.program.launch.launcher import PLAIN, Launcher
from clickhouse_sim.verify.program.launch.program import Program
from clickhouse_sim.verify.program.sources.faults import SourceFaults
from clickhouse_sim.verify.program.sources.relay import Relay

_ROWS, _ROW_BYTES, _ROUNDS = 500_000, 200, 7
_MEGABYTES = _ROWS * _ROW_BYTES / 1e6
_READER = """
import sys, time, psycopg
with psycopg.connect(sys.argv[1], autocommit=True) as source:
    rows, began = int(sys.argv[2]), time.perf_counter()
    {}
    print(time.perf_counter() - began)
"""
_SELECT = 'source.execute("SELECT * FROM events WHERE id > %s AND id <= %s", [{}, {}]).fetchall()'
_READS = {
    "one SELECT": _SELECT.format(0, "rows"),
    "pages of 1,000 rows": f"for last in range(0, rows, 1000): {_SELECT.format('last', 'last + 1000')}",
}


def verify_relay() -> list[Row]:
    if (binaries := postgres_binaries()) is None:
        return [Row("relay", "not measured", "./scripts/peers postgres")]
    [port] = free_ports(1)
    url, rows = f"postgresql://log@{LOOPBACK}:{port}/postgres", []
    with postgres_server(binaries, f"-c listen_addresses={LOOPBACK} -c port={port}"):
        with psycopg.connect(url, autocommit=True) as source:
            source.execute("CREATE TABLE events (id int PRIMARY KEY, body text)")
            source.execute(
                f"INSERT INTO events SELECT n, repeat('x', {_ROW_BYTES}) FROM generate_series(1, {_ROWS}) n"
            )
            source.execute("VACUUM ANALYZE events")
        for name, read in _READS.items():
            command = [sys.executable, "-c", _READER.format(read), url]
            rounds = [[_seconds(command, _ROWS, is_relayed=way) for way in (True, False)] for _ in range(_ROUNDS)]
            ours, direct = (_MEGABYTES / statistics.median(seconds) for seconds in zip(*rounds, strict=True))
            rows.append(compared(f"relay, {name}", ours, "direct", direct, "{:,.0f} MB/s", True, 0.8))
        large, small = (_peak_kilobytes(command, count) for count in (_ROWS, _ROWS // 10))
        rows.append(compared("  peak memory at 10 times the rows", large, "before", small, "{:,.0f} kB", False, 1.05))
    return rows


def _peak_kilobytes(command: list[str], rows: int) -> float:
    tracemalloc.start()
    try:
        _seconds(command, rows, is_relayed=True)
        return tracemalloc.get_traced_memory()[1] / 1000
    finally:
        tracemalloc.stop()


def _seconds(command: list[str], rows: int, *, is_relayed: bool) -> float:
    """Return the time that the reader reports. The command ends with the URL of its source."""
    history = History()
    with closing(SharingMonitor()) as monitor:
        program = Program([*command, str(rows)], {}, 120, launcher=Launcher(monitor) if is_relayed else PLAIN)
        faults = SourceFaults(Options(()), history, program.kill_and_restart)
        with closing(Relay((command[-1],), {}, history.traffic, faults, program.processes)) as relay:
            program.route = relay.route
            exit = program.run()
    if exit.status != 0 or bool(history.traffic.exchanges) != is_relayed:
        raise NotMeasured(f"The reader has failed, or took the wrong way: {exit.output}")
    return float(exit.output)
