"""Duplicates rows: each attempt has a new timestamp, so a retry is a different block."""

import time

from common import BATCHES, insert

for batch in BATCHES:
    while error := insert([{**event, "loaded_at": int(time.time())} for event in batch]):
        print("retrying after", error)
