"""Two polls see the same unchanged file and send the same batch; deduplication keeps one copy, as intended."""

from ch import insert, retry, rows

for _ in range(2):
    retry(lambda: insert("events", rows(1, 2)))
