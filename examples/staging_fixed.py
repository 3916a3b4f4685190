"""Exactly once: every replica has all of `stage` before the copy, which may run on any of them. Use staging.sql.

REPLACE PARTITION can be repeated. A token would not protect an INSERT … SELECT, because `stage` may merge before its
retry. This replaces all rows of `events`; to keep earlier loads, give each a partition of its own.
"""

from common import BATCHES, insert, sql

while any(insert(batch, "stage") for batch in BATCHES):
    sql("TRUNCATE TABLE stage")  # start over: a failed insert can leave uncommitted rows on its replica
sql("SYSTEM SYNC REPLICA ON CLUSTER default stage")
sql("ALTER TABLE events REPLACE PARTITION tuple() FROM stage")
sql("TRUNCATE TABLE stage")
