"""Duplicates rows: after an error, the rows stay in the buffer and are sent again together with new ones."""

from common import BATCHES, insert

buffer = []
for batch in BATCHES:
    buffer += batch
    if not insert(buffer):
        buffer = []
while buffer and (error := insert(buffer)):
    print("retrying after", error)
