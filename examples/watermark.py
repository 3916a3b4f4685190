"""Duplicates rows: after a failover, it reads an old watermark from a replica that is behind."""

from common import BATCHES, insert, sql

source = []
for batch in BATCHES:
    source += batch  # the source grows between polls
    watermark = int(sql("SELECT max(id) FROM events"))
    new = [event for event in source if event["id"] > watermark]
    while new and (error := insert(new)):
        print("retrying after", error)
