"""Exactly once: a batch that has been sent never changes, and new rows wait in batches of their own."""

from common import BATCHES, insert

waiting = []
for batch in BATCHES:
    waiting.append(batch)
    while waiting and not insert(waiting[0]):
        waiting.pop(0)
for batch in waiting:
    while error := insert(batch):
        print("retrying after", error)
