"""Loses rows: after a failover, the copy reads a replica that lacks some of `stage`. Use staging.sql."""

from common import BATCHES, insert, sql

for batch in BATCHES:
    while error := insert(batch, "stage"):
        print("retrying after", error)
sql("INSERT INTO events SELECT * FROM stage ORDER BY ALL", insert_deduplication_token="load 1")
sql("TRUNCATE TABLE stage")
