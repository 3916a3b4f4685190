"""`chsim verify` with state that each server keeps by itself: dictionaries, and Join and Set tables."""

import pytest

from tests.clickhouse_sim.verify.programs import PASSED, PIPELINE, STAGING, failures, finding

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("no_clock_tick")]

SCHEMA = STAGING + (
    "CREATE DICTIONARY names (id UInt64, name String) PRIMARY KEY id SOURCE(CLICKHOUSE(TABLE 'stage')) "
    "LAYOUT(HASHED()) LIFETIME(0);"
    "CREATE DICTIONARY remote (id UInt64) PRIMARY KEY id SOURCE(CLICKHOUSE(HOST 'elsewhere' TABLE 't')) "
    "LAYOUT(HASHED()) LIFETIME(0);"
    "CREATE TABLE known (id UInt64, name String) ENGINE = Join(ANY, LEFT, id);"
    "CREATE TABLE seen (id UInt64) ENGINE = Set"
)
SYNC = "SYSTEM SYNC REPLICA ON CLUSTER default stage"
RELOAD = "SYSTEM RELOAD DICTIONARIES ON CLUSTER default"
FILL = "INSERT INTO stage VALUES (1, 'a')"
LOOK_UP = "INSERT INTO events SELECT 1, dictGet(names, 'name', 1) ORDER BY ALL"
FAILOVER = "--faults lost-request --position 2"


def program(*statements):
    return PIPELINE + "".join(f"run({each!r})\n" for each in statements)


def cause(result):
    (run,) = failures(result)
    return f"{run['cause']['explanation']} {run['cause']['remedy']}"


@pytest.mark.parametrize("key", ["", "--key events=id"])
def test_a_dictionary_that_is_reloaded_on_one_server_is_stale_on_the_others(verify, key):
    schema = SCHEMA.replace("MergeTree", "ReplacingMergeTree", 1) if key else SCHEMA
    result = verify(f"{FAILOVER} {key}", program(FILL, SYNC, "SYSTEM RELOAD DICTIONARY names", LOOK_UP), schema)
    assert finding(result) == ("lost", "local-state")
    assert "read default.names on r2, but statement 3" in cause(result)


def test_a_reload_on_all_servers_after_a_sync_passes(verify):
    options = "--faults lost-request,kill-before-commit --position 2"
    assert finding(verify(options, program(FILL, SYNC, RELOAD, LOOK_UP), SCHEMA)) == PASSED


def test_a_restarted_server_has_its_dictionaries_loaded(verify):
    look_up = "INSERT INTO events SELECT 1, dictGet(names, 'name', 2) ORDER BY ALL"
    loader = program(FILL, "INSERT INTO stage VALUES (2, 'b')", look_up)
    # Without the fault, the dictionary stays empty. After the restart, it has the first row and keeps it.
    assert finding(verify("--routing sticky --faults kill-before-commit --position 2", loader, SCHEMA)) == PASSED
    result = verify("--routing sticky --faults kill-before-commit --position 3", loader, SCHEMA)
    assert finding(result) == ("lost", "changed-rows")
    assert "read the dictionary default.names on r1" in cause(result)
    assert "--key" not in cause(result)


def test_the_cause_names_the_server_that_reloaded_too_early(verify):
    result = verify("--schedule lag,lost-request@insert:2", program(FILL, RELOAD, SYNC, LOOK_UP), SCHEMA)
    assert finding(result) == ("lost", "stale-read")
    assert "read default.stage on r2 and r3," in cause(result)


def test_a_join_table_lacks_the_rows_of_another_server(verify):
    look_up = "INSERT INTO events SELECT 1, joinGet(known, 'name', toUInt64(1)) ORDER BY ALL"
    result = verify(FAILOVER, program("INSERT INTO known VALUES (1, 'a')", look_up), SCHEMA)
    assert finding(result) == ("lost", "local-state")


def test_a_set_table_does_not_remember_progress_across_servers(verify):
    loader = PIPELINE + (
        "for n in range(2):\n"
        "    if run('SELECT 1 IN seen') == '0':\n"
        "        run(f\"INSERT INTO events VALUES (1, '{n}')\"); run('INSERT INTO seen VALUES (1)')\n"
    )
    assert finding(verify("--faults lost-request --statement 4", loader, SCHEMA)) == ("duplicated", "local-state")


def test_a_key_that_two_servers_hold_is_not_a_duplicate(verify):
    loader = program("INSERT INTO seen VALUES (1)", "INSERT INTO known VALUES (1, 'a')")
    assert finding(verify("--faults lost-response", loader, SCHEMA)) == PASSED
