"""An incremental job (delete the interval, insert it again) is run twice on unchanged input."""

from ch import insert, retry, rows, run

for _ in range(2):
    retry(lambda: run("DELETE FROM events WHERE id < 10"))
    retry(lambda: insert("events", rows(1, 2, 3)))
retry(lambda: insert("events", rows(11)))
