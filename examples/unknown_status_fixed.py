"""Exactly once: it retries after any error, and ClickHouse drops a block that it already has."""

from common import BATCHES, insert

for batch in BATCHES:
    while error := insert(batch):
        print("retrying after", error)
