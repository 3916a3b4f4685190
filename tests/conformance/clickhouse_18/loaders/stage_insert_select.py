"""Fill a staging table, copy it with a token, empty it. No SYNC REPLICA before the copy."""

from ch import insert, retry, rows, run

retry(lambda: insert("stage", rows(1, 2)))
retry(lambda: insert("stage", rows(3, 4)))
retry(lambda: run("INSERT INTO events SELECT * FROM stage ORDER BY ALL", insert_deduplication_token="load-1"))
retry(lambda: run("TRUNCATE TABLE stage"))
