"""Count the load with an UPDATE that is not retried. After an error, a scheduler starts the job again."""

from ch import insert, retry, rows, run

retry(lambda: insert("events", rows(1, 2)))
run("ALTER TABLE counters UPDATE n = n + 1 WHERE id = 1", mutations_sync=2)
