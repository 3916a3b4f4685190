"""Exactly once: unlike EXCHANGE, REPLACE PARTITION has the same result if it is repeated. Use staging.sql."""

from common import EVENTS, insert, sql

while error := insert(EVENTS, "stage"):
    print("retrying after", error)
sql("SYSTEM SYNC REPLICA ON CLUSTER default stage")
sql("ALTER TABLE events REPLACE PARTITION tuple() FROM stage")
sql("TRUNCATE TABLE stage")
