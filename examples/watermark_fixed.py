"""Exactly once: every replica catches up before the watermark is read from one of them."""

from common import BATCHES, insert, sql

source = []
for batch in BATCHES:
    source += batch  # the source grows between polls
    sql("SYSTEM SYNC REPLICA ON CLUSTER default events")
    watermark = int(sql("SELECT max(id) FROM events"))
    new = [event for event in source if event["id"] > watermark]
    while new and (error := insert(new)):
        print("retrying after", error)
