"""Exactly once: the token identifies the batch, whatever its timestamps are."""

import time

from common import BATCHES, insert

for batch in BATCHES:
    token = f"events {batch[0]['id']}-{batch[-1]['id']}"
    while error := insert(
        [{**event, "loaded_at": int(time.time())} for event in batch], insert_deduplication_token=token
    ):
        print("retrying after", error)
