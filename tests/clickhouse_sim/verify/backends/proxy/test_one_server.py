"""One real server has no replica that could lag, so it cannot pass a program that reads a replicated table."""

import pytest

from clickhouse_sim.verify.options import Options
from clickhouse_sim.verify.options.errors import BadOptions
from clickhouse_sim.verify.verification import verify as verify_options
from tests.clickhouse_sim.verify.backends.proxy.support import CLIENTS, PLAIN
from tests.clickhouse_sim.verify.programs import EXAMPLES, PASSED, TABLE, failures, finding

GAP = ("inconclusive", "needs-model")
ONE_FAULT = "--faults lost-request --position 1"
HTTP = CLIENTS["http"]
STAGE = (
    "CREATE TABLE stage (id UInt64, name String) ENGINE = ReplicatedMergeTree('/t/stage', '{replica}') ORDER BY id"
)
READS = {
    "view": ("put('events', 1); run('SELECT count() FROM v')", f"{TABLE} CREATE VIEW v AS SELECT * FROM events"),
    "parts": ("put('events', 1); run('SELECT sum(rows) FROM system.parts')", TABLE),
    "total rows": ("put('events', 1); run('SELECT total_rows FROM system.tables')", TABLE),
    "dropped table": (
        f"run({STAGE!r}); put('stage', 1)\n"
        "run('INSERT INTO events SELECT * FROM stage'); run('DROP TABLE stage SYNC')",
        PLAIN,
    ),
    "after an error": (
        "try: put('events', 1, send=once)\nexcept OSError: run('SELECT id FROM events') or put('events', 1)",
        TABLE,
    ),
}


@pytest.mark.slow
def test_the_watermark_example_passes_only_for_one_replica(verify, current):
    command = (EXAMPLES / "watermark.py").read_text()
    result = verify(f"{current.one} {ONE_FAULT}", command)
    assert finding(result) == GAP
    assert "--replicas 1" in failures(result)[0]["cause"]["remedy"]
    assert finding(verify(f"{current.one} {ONE_FAULT} --replicas 1", command)) == PASSED


@pytest.mark.slow
@pytest.mark.parametrize("name", READS)
def test_every_read_of_a_replicated_table_counts(verify, current, name):
    program, schema = READS[name]
    (run,) = failures(verify(f"{current.one} {ONE_FAULT}", HTTP + program, schema))
    assert run["gap"] == "needs-model"
    assert "with one server no read can be stale" in run["cause"]["explanation"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("schema", "read"), [(PLAIN, "SELECT id FROM events"), (TABLE, "SELECT name FROM system.tables")]
)
def test_other_reads_pass(verify, current, schema, read):
    assert finding(verify(f"{current.one} {ONE_FAULT}", f"{HTTP}put('events', 1); run({read!r})", schema)) == PASSED


@pytest.mark.parametrize(("replicas", "urls"), [(1, 2), (2, 1), (2, 2)])
def test_only_one_replica_can_be_stated_and_only_for_one_server(replicas, urls):
    options = Options(("load",), replicas=replicas, against=("http://127.0.0.1:1",) * urls)
    with pytest.raises(BadOptions, match="--replicas 1 states"):
        verify_options(options, "")


def test_a_confirmation_on_one_server_keeps_the_statement():
    options = Options(("load",), replicas=1)
    assert "--replicas 1" in options.on_servers(("http://a:1",)).repeat_command("", 0)
    assert "--replicas" not in options.on_servers(("http://a:1", "http://b:1")).repeat_command("", 0)
