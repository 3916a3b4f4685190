"""CREATE TABLE ... ON CLUSTER ... AS SELECT runs its SELECT on every replica."""

from ch import insert, retry, rows, run

retry(lambda: insert("events", rows(1, 2, 3, 4)))
retry(lambda: run("SYSTEM SYNC REPLICA ON CLUSTER default events"))


def rebuild():
    run("DROP TABLE IF EXISTS copy ON CLUSTER default SYNC")
    run("CREATE TABLE copy ON CLUSTER default ENGINE = ReplicatedMergeTree ORDER BY id AS SELECT * FROM events")


retry(rebuild)
