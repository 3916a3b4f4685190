"""Coverage counters: states that some simulation of a non-replicated table must reach."""

from __future__ import annotations

from clickhouse_sim.simulation.model.names import Names

NAMES = Names()
TORN = NAMES.add("a restart found a torn log record")
ROTATED = NAMES.add("the log was rotated")
FILE_GONE = NAMES.add("a log file was deleted")
WITHOUT_LINE = NAMES.add("a crash left a part without its log record")
WITHOUT_PART = NAMES.add("a crash left an id whose part was dropped")
DUPLICATE = NAMES.add("an insert was deduplicated")
DUPLICATE_AFTER_START = NAMES.add("deduplication across a restart")
STORED_AGAIN = NAMES.add("an evicted id was stored again")
UNKNOWN = NAMES.add("a part was stored but not logged")
ATTACH_INTERRUPTED = NAMES.add("crash in ATTACH")
DROP_DETACHED_INTERRUPTED = NAMES.add("crash in DROP DETACHED")
DROP_INTERRUPTED = NAMES.add("a crash undid an unfinished drop")
MERGED = NAMES.add("parts were merged")
