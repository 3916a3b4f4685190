"""Coverage counters: states that some simulation of a non-replicated table must reach."""

from __future__ import annotations

TORN = "a start met a torn line of the log"
ROTATED = "the log began a new file"
FILE_GONE = "a file of the log went"
WITHOUT_LINE = "a crash left a part without its line"
WITHOUT_PART = "a crash left an id whose part was dropped"
DUPLICATE = "an insert was answered with duplicate"
DUPLICATE_AFTER_START = "a duplicate was known from before a start"
STORED_AGAIN = "an id came again after it had left the window"
UNKNOWN = "a part was stored whose line could not be written"
ATTACH_INTERRUPTED = "a start met a part that was being attached"
DROP_DETACHED_INTERRUPTED = "a start met a detached part that was being deleted"
DROP_INTERRUPTED = "a crash brought a part back whose drop had begun"
MERGED = "parts were merged"

NAMES = (
    TORN,
    ROTATED,
    FILE_GONE,
    WITHOUT_LINE,
    WITHOUT_PART,
    DUPLICATE,
    DUPLICATE_AFTER_START,
    STORED_AGAIN,
    UNKNOWN,
    ATTACH_INTERRUPTED,
    DROP_DETACHED_INTERRUPTED,
    DROP_INTERRUPTED,
    MERGED,
)
