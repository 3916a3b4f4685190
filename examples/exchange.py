"""Loses rows: if the response to EXCHANGE is lost, the retry swaps the tables back. Use staging.sql."""

from common import EVENTS, insert, sql

while insert(EVENTS, "stage"):
    sql("TRUNCATE TABLE stage")  # start over: a failed insert can leave uncommitted rows on its replica
sql("SYSTEM SYNC REPLICA ON CLUSTER default stage")
sql("EXCHANGE TABLES events AND stage ON CLUSTER default")
sql("TRUNCATE TABLE stage")
