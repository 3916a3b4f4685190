"""Retry network errors and a list of codes. Take any other error for bad data, log it and go on."""

import time

from ch import Failed, insert, rows

TRANSIENT = {None, 159, 209, 210, 225, 242, 252, 285, 286, 319, 999}
for batch in (rows(1, 2), rows(3, 4)):
    for _ in range(30):
        try:
            insert("events", batch)
            break
        except Failed as error:
            if error.code not in TRANSIENT:
                print("skipped a bad batch:", error)
                break
            time.sleep(0.1)
    else:
        raise SystemExit(1)
