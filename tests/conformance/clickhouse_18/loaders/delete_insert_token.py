"""delete_insert_rerun.py with the remedy that verify prints for it: a token made of source and offsets."""

from ch import insert, retry, rows, run

for _ in range(2):
    retry(lambda: run("DELETE FROM events WHERE id < 10"))
    retry(lambda: insert("events", rows(1, 2, 3), insert_deduplication_token="input:1-3"))
retry(lambda: insert("events", rows(11), insert_deduplication_token="input:11-11"))
