"""Fill a staging table and copy it, without SYNC REPLICA. This needs no setting of a recent release."""

from ch import insert, retry, rows, run

retry(lambda: insert("stage", rows(1, 2)))
retry(lambda: insert("stage", rows(3, 4)))
retry(lambda: run("INSERT INTO events SELECT * FROM stage ORDER BY id"))
