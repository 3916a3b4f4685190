"""Exactly once: the token names the file and the position in it."""

from common import BATCHES, insert

for number, batch in enumerate(BATCHES):
    while error := insert(batch, insert_deduplication_token=f"events.json#{number}"):
        print("retrying after", error)
