"""Loses rows in an outage: to stay up, it drops a batch after three attempts. Use --until-idle 1."""

import signal

from common import BATCHES, insert

for batch in BATCHES:
    if all(insert(batch) for _ in range(3)):
        print("dropping a batch")
signal.pause()  # a consumer waits for more input until SIGTERM
