"""Publish a staging table safely: each attempt begins with SYNC REPLICA."""

from ch import insert, retry, rows, run


def publish():
    run("SYSTEM SYNC REPLICA stage")
    run("ALTER TABLE events REPLACE PARTITION tuple() FROM stage")


retry(lambda: insert("stage", rows(1, 2)))
retry(publish)
