"""Exactly once: every replica has all of `stage` before the copy, which may run on any of them. Use staging.sql.

The token holds only while `stage` keeps its parts. If it may merge before a retry, use REPLACE PARTITION instead.
"""

from common import BATCHES, insert, sql

while any(insert(batch, "stage") for batch in BATCHES):
    sql("TRUNCATE TABLE stage")  # start over: a failed insert can leave uncommitted rows on its replica
sql("SYSTEM SYNC REPLICA ON CLUSTER default stage")
sql("INSERT INTO events SELECT * FROM stage ORDER BY ALL", insert_deduplication_token="load 1")
sql("TRUNCATE TABLE stage")
