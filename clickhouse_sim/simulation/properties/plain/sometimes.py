"""Coverage counters: states that some simulation of a non-replicated table must reach."""

from __future__ import annotations

from clickhouse_sim.simulation.model.names import Names

NAMES = Names()
TORN = NAMES.add("a start met a torn line of the log", "a restart found a torn log record")
ROTATED = NAMES.add("the log began a new file", "the log was rotated")
FILE_GONE = NAMES.add("a file of the log went", "a log file was deleted")
WITHOUT_LINE = NAMES.add("a crash left a part without its line", "a crash left a part without its log record")
WITHOUT_PART = NAMES.add("a crash left an id whose part was dropped")
DUPLICATE = NAMES.add("an insert was answered with duplicate", "an insert was deduplicated")
DUPLICATE_AFTER_START = NAMES.add("a duplicate was known from before a start", "deduplication across a restart")
STORED_AGAIN = NAMES.add("an id came again after it had left the window", "an evicted id was stored again")
UNKNOWN = NAMES.add("a part was stored whose line could not be written", "a part was stored but not logged")
ATTACH_INTERRUPTED = NAMES.add("a start met a part that was being attached", "crash in ATTACH")
DROP_DETACHED_INTERRUPTED = NAMES.add("a start met a detached part that was being deleted", "crash in DROP DETACHED")
DROP_INTERRUPTED = NAMES.add("a crash brought a part back whose drop had begun", "a crash undid an unfinished drop")
MERGED = NAMES.add("parts were merged")
