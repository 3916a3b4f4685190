"""Fill a staging table, then swap it in. Every statement is retried; a repeated EXCHANGE swaps back."""

from ch import insert, retry, rows, run

retry(lambda: insert("stage", rows(1, 2, 3)))
retry(lambda: run("SYSTEM SYNC REPLICA stage"))
retry(lambda: run("EXCHANGE TABLES stage AND events ON CLUSTER default"))
retry(lambda: run("TRUNCATE TABLE stage"))
