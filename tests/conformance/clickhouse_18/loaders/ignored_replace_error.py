"""Publish a staging table. Retry network errors, but ignore a server's error at REPLACE PARTITION."""

from ch import Failed, insert, retry, rows, run

retry(lambda: insert("stage", rows(1, 2, 3, 4)))


def publish():
    run("SYSTEM SYNC REPLICA ON CLUSTER default stage")
    try:
        run("ALTER TABLE events REPLACE PARTITION tuple() FROM stage")
    except Failed as error:
        if error.code is None:
            raise


retry(publish)
