import os
import sys

import pytest
from click.testing import CliRunner

from clickhouse_sim.cli.main import main
from clickhouse_sim.verify import verification
from clickhouse_sim.verify.history import schedule
from clickhouse_sim.verify.injection import firing
from clickhouse_sim.verify.program import daemon
from clickhouse_sim.verify.search.plan import table
from clickhouse_sim.verify.search.variants import clock
from tests.clickhouse_sim.verify.programs import EXAMPLES, PRELUDE, TABLE
from tests.support.paths import ROOT


@pytest.fixture(autouse=True)
def import_path(monkeypatch):
    monkeypatch.setenv("PYTHONPATH", os.pathsep.join(map(str, (ROOT, EXAMPLES))))


@pytest.fixture(autouse=True)
def short_linger(request, monkeypatch):
    if request.node.get_closest_marker("slow"):
        monkeypatch.setattr(daemon, "_LINGER_SECONDS", 0.1)


@pytest.fixture(autouse=True)
def no_hidden_timestamps(request, monkeypatch):
    """Saves a live test a second at each recovery. test_next_second.py has these runs, on its own clock."""
    if request.node.get_closest_marker("slow"):
        monkeypatch.setattr(clock, "_RECOVERY_FAULTS", ())


@pytest.fixture(autouse=True)
def short_long_faults(request, monkeypatch):
    """Saves a live test a minute. Those that request `long_faults` wait as users do."""
    if request.node.get_closest_marker("slow") and "long_faults" not in request.fixturenames:
        monkeypatch.setattr(schedule, "_LONG_OUTAGE_SECONDS", 0.0)
        monkeypatch.setattr(schedule, "_LONG_DELAY_SECONDS", 0.0)


@pytest.fixture
def long_faults():
    """See `short_long_faults`."""


@pytest.fixture(autouse=True)
def one_error_per_long_outage(request, monkeypatch):
    """Saves each whole plan 1,300 failed attempts. Tests that request `all_long_outages` run as for users."""
    if "all_long_outages" not in request.fixturenames:
        monkeypatch.setattr(table, "other_signals", lambda fault: [])
        monkeypatch.setattr(firing._Stall, "fails_attempt", lambda stall: False)


@pytest.fixture
def all_long_outages(long_faults):
    """See `one_error_per_long_outage`."""


@pytest.fixture
def no_clock_tick(monkeypatch):
    """For programs without timestamps: the second run need not wait for the next second."""
    monkeypatch.setattr(verification, "_CLOCK_TICK_SECONDS", 0.001)


@pytest.fixture
def unrestored(tmp_path):
    """A folder for what a program records across its runs. verify takes it for a cache."""
    (folder := tmp_path / "__pycache__").mkdir()
    return folder


@pytest.fixture
def verify(tmp_path):
    def verify(options, program, schema=TABLE):
        (tmp_path / "schema.sql").write_text(schema)
        given = ["--schema", str(tmp_path / "schema.sql")] if schema else []
        command = [sys.executable, "-c", PRELUDE + program] if isinstance(program, str) else program
        arguments = ["verify", "--format", "json", *given, *options.split(), "--", *map(str, command)]
        return CliRunner().invoke(main, arguments, catch_exceptions=False)

    return verify
