"""Loses rows: if the response to EXCHANGE is lost, the retry swaps the tables back. Use staging.sql."""

from common import EVENTS, insert, sql

while error := insert(EVENTS, "stage"):
    print("retrying after", error)
sql("SYSTEM SYNC REPLICA ON CLUSTER default stage")
sql("EXCHANGE TABLES events AND stage ON CLUSTER default")
sql("TRUNCATE TABLE stage")
