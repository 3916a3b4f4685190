"""A replica that has missed a CREATE joins the others' table when the printed advice is followed."""

import pytest

ENGINE = "ENGINE = ReplicatedMergeTree ORDER BY k"
DEFINITIONS = {
    "default path": (f"TABLE {{}} t (k UInt8) {ENGINE}", []),
    "own path": ("TABLE {} t (k UInt8) ENGINE = ReplicatedMergeTree('/t', '{{replica}}') ORDER BY k", []),
    "with rows": (f"TABLE {{}} t {ENGINE} AS SELECT 7 AS k", [7]),
    "view": (f"MATERIALIZED VIEW {{}} t {ENGINE} AS SELECT k FROM source", []),
}


@pytest.mark.parametrize("absent", ["r1", "r2"])
@pytest.mark.parametrize(("definition", "rows"), DEFINITIONS.values(), ids=list(DEFINITIONS))
def test_the_repeated_create_gives_one_table(served_cluster, absent, definition, rows):
    served_cluster.records("sql", "CREATE TABLE source (k UInt8) ENGINE = Null")
    process = served_cluster.folder.process(absent)
    served_cluster.bury(absent)
    missed = served_cluster.chsim("sql", f"CREATE {definition.format('')}").stderr
    assert f"Run `chsim start {absent}`, then repeat the CREATE with IF NOT EXISTS." in missed
    served_cluster.folder.write_process(absent, process)

    served_cluster.records("sql", f"CREATE {definition.format('IF NOT EXISTS')}; INSERT INTO t VALUES (9)")
    for replica in ("r1", "r2"):
        [table] = served_cluster.records("sql", "SELECT table FROM system.replicas", "--replica", replica)
        read = f"SYSTEM SYNC REPLICA `{table['table']}`; SELECT k FROM t ORDER BY k"
        assert [row["k"] for row in served_cluster.records("sql", read, "--replica", replica)] == [*rows, 9]


@pytest.mark.parametrize("absent", ["r1", "r2"])
@pytest.mark.parametrize("kind", ["default path", "with rows", "view"])
def test_a_new_create_does_not_bring_back_a_table_whose_drop_was_missed(served_cluster, absent, kind):
    definition, rows = DEFINITIONS[kind]
    create = f"CREATE {definition.format('')}"
    served_cluster.records("sql", f"CREATE TABLE source (k UInt8) ENGINE = Null; {create}; INSERT INTO t VALUES (9)")
    process = served_cluster.folder.process(absent)
    served_cluster.bury(absent)
    served_cluster.records("sql", "DROP TABLE t SYNC")
    served_cluster.folder.write_process(absent, process)

    assert f"exists only on {absent}, so nothing was created" in served_cluster.chsim("sql", create).stderr
    served_cluster.records("sql", f"DROP TABLE IF EXISTS t SYNC; {create}")
    assert [row["k"] for row in served_cluster.records("sql", "SELECT k FROM t")] == rows


def test_a_refused_set_says_that_the_script_has_not_run(served_cluster):
    refused = served_cluster.chsim("sql", "CREATE DATABASE d; SET allow_ddl = 0; SET allow_ddl = 1").stderr
    assert "statement 3 of 3" in refused
    assert "none was run" in refused
