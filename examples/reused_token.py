"""Loses rows without any fault: the token names the file, so all batches after the first are dropped."""

from common import BATCHES, insert

for batch in BATCHES:
    while error := insert(batch, insert_deduplication_token="events.json"):
        print("retrying after", error)
