"""Exactly once: every replica has all of `stage` before the copy, which may run on any of them. Use staging.sql."""

from common import BATCHES, insert, sql

for batch in BATCHES:
    while error := insert(batch, "stage"):
        print("retrying after", error)
sql("SYSTEM SYNC REPLICA ON CLUSTER default stage")
sql("INSERT INTO events SELECT * FROM stage ORDER BY ALL", insert_deduplication_token="load 1")
sql("TRUNCATE TABLE stage")
