"""A writer logs and drops a batch after three failed attempts, and exits with 0."""

import sys

from ch import Failed, insert, retry, rows

for batch in (rows(1, 2), rows(3, 4)):
    try:
        retry(lambda batch=batch: insert("events", batch), attempts=3)
    except Failed:
        print("dropped a batch", file=sys.stderr)
