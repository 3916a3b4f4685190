"""Copy the rows into a table that a materialized view already fills."""

from ch import insert, retry, rows

retry(lambda: insert("events", rows(1, 2)))
retry(lambda: insert("archive", rows(1, 2)))
