"""A safe consumer that never exits by itself; it stops cleanly on SIGTERM."""

import signal
import sys
import time

from ch import insert, retry, rows

signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
retry(lambda: insert("events", rows(1, 2)))
while True:
    time.sleep(1)
