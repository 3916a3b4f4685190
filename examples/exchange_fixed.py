"""Exactly once: unlike EXCHANGE, REPLACE PARTITION has the same result if it is repeated. Use staging.sql."""

from common import EVENTS, insert, sql

while insert(EVENTS, "stage"):
    sql("TRUNCATE TABLE stage")  # start over: a failed insert can leave uncommitted rows on its replica
sql("SYSTEM SYNC REPLICA ON CLUSTER default stage")
sql("ALTER TABLE events REPLACE PARTITION tuple() FROM stage")
sql("TRUNCATE TABLE stage")
