"""Exactly once: it takes no more input until the batch is stored. Use --until-idle 1."""

import signal

from common import BATCHES, insert

for batch in BATCHES:
    while error := insert(batch):
        print("retrying after", error)
signal.pause()  # a consumer waits for more input until SIGTERM
