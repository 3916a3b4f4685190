"""Loses rows: to avoid duplicates, it assumes that an insert with unknown status was stored."""

from common import BATCHES, insert

for batch in BATCHES:
    while (error := insert(batch)) and "UNKNOWN_STATUS_OF_INSERT" not in error:
        print("retrying after", error)
