"""Whether the findings name the injected faults. The patterns are written here, not taken from the inspector."""

from __future__ import annotations

import re
from collections.abc import Collection, Sequence

from clickhouse_sim.inspector.diagnosis.findings import Finding
from tests.remedies.faults import Injected

_STOPS = {
    "fetches-stopped": "fetches are cancelled",
    "merges-stopped": "merges and mutations are cancelled",
    "sends-stopped": "Transferring part to replica was cancelled",
    "not-started": "has not started",
    "log-not-copied": "not copied|to copy",
    "mutation-stuck": "waits for mutation",
    "mutation-not-assigned": "assigned",
}
_NO_TABLE = {
    "table-definition-missing": "does not have|has no definition",
    "table-missing": "does not have",
    "table-detached": "does not have",
}
_NO_ZNODES = {"znodes-missing": "no znodes", "database-znodes-missing": "znodes", "database-replica-dropped": "znode"}
_LOST_PARTS = {"parts-were-lost": "has lost", "part-lost": "No replica has", "rows-detached": "detached/"}
_UNSHARED = {"table-not-replicated": "non-replicated table"}

NAMES: dict[str, dict[str, str]] = {
    "lost_volume": _NO_TABLE,
    "lost_keeper": _NO_ZNODES,
    "failing_mutation": {"mutation-failing": "Cannot parse|Division by zero"},
    "wrong_host_name": {"source-unreachable": "old-{server}"},
    "full_disk": {"disk-full": "No space left|0 bytes free|disk is full", "replica-readonly": "disk is full"},
    "too_many_parts": {"too-many-parts": "parts_to_throw_insert", **_STOPS},
    "broken_parts": {**_LOST_PARTS, "replica-readonly": "broken|parts", "part-not-on-disk": "part"},
    "blocked_send_queue": {"send-queue-stopped": "stopped|blocked"},
    "stopped_action": _STOPS,
    "stopped_server": {
        "replica-inactive": "not active|stopped|not running",
        "database-replica-inactive": "not active",
        "server-unreachable": "{server}",
    },
    "detached_table": {"table-detached": "not attached|does not have", "table-missing": "does not have"},
    "restored_keeper": {
        "znodes-outdated": "older than",
        "rows-detached": "detached/",
        "too-many-unexpected-parts": "unexpected",
    },
    "empty_database_root": _NO_ZNODES,
    "non_replicated_table": _UNSHARED,
    "half_converted_table": _UNSHARED,
    "other_paths": {"replicas-on-different-paths": "/elsewhere/"},
    "half_dropped_replica": {**_NO_TABLE, "database-recovery-failing": "already exists"},
    "new_replica": _NO_TABLE,
    "view_on_some": {"view-missing": "lacks the rows", "table-detached": "does not have"},
    "wrong_macro": {"macro-mismatch": "macro"},
    "split_keeper": {"replicas-on-different-keepers": "another Keeper"},
    "denied_permission": {"permission-denied": "Permission denied"},
}
"""For each fault, the kinds that name it, each with a pattern that its evidence must have."""

# A fault or its remedy leads to these, but they alone do not name it.
_RESTORING = {"rows-detached": "detached/", **_NO_ZNODES}
_SEQUELS: dict[str, dict[str, str]] = {
    "lost_volume": {**_LOST_PARTS, "database-replica-inactive": "{server} runs, but does not have the database"},
    "half_dropped_replica": _LOST_PARTS,
    "new_replica": _LOST_PARTS,
    "lost_keeper": _RESTORING,
    "empty_database_root": _RESTORING,
    "restored_keeper": _RESTORING,
    "failing_mutation": {"mutation-killed": "type|killed"},
    "split_keeper": _UNSHARED,
}
# The finding must blame the server that has the fault, and not the one that waits for it.
_OF_ONE_SERVER = ("lost_volume", "full_disk", "stopped_server", "detached_table", "wrong_macro", "denied_permission")


def misnamed(findings: Sequence[Finding], faults: Sequence[Injected]) -> str:
    """Return what is wrong with the causes in the first report after the faults; "" if nothing is.

    Each finding must fit a fault. One fault can hide another, so only one of them has to be named.
    """
    for found in findings:
        if not any(_names(found, fault) or _fits(found, fault, _SEQUELS) for fault in faults):
            return f"no fault explains {found.kind} on {found.replica}: {found.evidence}"
    if not any(_names(found, fault) for found in findings for fault in faults):
        return f"none of {[found.kind for found in findings]} names a fault"
    return ""


def about(findings: Sequence[Finding], names: Collection[str]) -> set[tuple[str, str, str]]:
    """Return the kind, table and replica of each finding and symptom about these tables."""
    items = (item for found in findings for item in (found, *found.also))
    return {(item.kind, item.table, item.replica) for item in items if item.table in names}


def asks_about_lost_rows(found: Finding) -> bool:
    """Whether the finding may stay after a fault has destroyed rows. It must say what to collect about them."""
    return found.kind == "rows-detached" and "Collect" in found.remedy


def _names(found: Finding, fault: Injected) -> bool:
    is_placed = fault.name not in _OF_ONE_SERVER or fault.server in f"{found.replica} {found.evidence}"
    return is_placed and _fits(found, fault, NAMES)


def _fits(found: Finding, fault: Injected, kinds: dict[str, dict[str, str]]) -> bool:
    pattern = kinds.get(fault.name, {}).get(found.kind)
    return bool(pattern and re.search(pattern.format(server=fault.server), found.evidence))
