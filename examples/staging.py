"""Loses or duplicates rows: after a failover, the copy reads a replica that lacks rows. Use staging.sql."""

from common import BATCHES, insert, sql

while any(insert(batch, "stage") for batch in BATCHES):
    sql("TRUNCATE TABLE stage")  # start over: a failed insert can leave uncommitted rows on its replica
sql("INSERT INTO events SELECT * FROM stage ORDER BY ALL", insert_deduplication_token="load 1")
sql("TRUNCATE TABLE stage")
