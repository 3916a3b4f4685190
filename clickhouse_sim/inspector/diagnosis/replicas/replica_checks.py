"""Checks of each replica's state, queue and mutations."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from clickhouse_sim.inspector.diagnosis.causes import Verdict, replica_cause
from clickhouse_sim.inspector.diagnosis.facts.server_reasons import HEALING
from clickhouse_sim.inspector.diagnosis.findings import Finding, Severity, finding
from clickhouse_sim.inspector.diagnosis.recovery.rollbacks import OUTDATED
from clickhouse_sim.inspector.diagnosis.recovery.wrong_macros import MISMATCH
from clickhouse_sim.inspector.diagnosis.remedies.advice import Advice
from clickhouse_sim.inspector.diagnosis.remedies.remedy_values import has_log_gap
from clickhouse_sim.inspector.diagnosis.waits.explanations import cause_advice, explained_causes, sentence
from clickhouse_sim.inspector.diagnosis.waits.waits import Waits
from clickhouse_sim.inspector.diagnosis.wording import duration, entry_count
from clickhouse_sim.inspector.model.table import Replica
from replica.protocol.log_entry import INSERT_TYPES
from replica.protocol.plurals import listed

# Other checks report these once, instead of once for each queue that they block.
_REPORTED_ELSEWHERE = (
    "unreadable",
    "stale-lock",
    "replica-address-shared",
    "replica-inactive",
    "replica-lost",
    "table-detached",
    "table-not-served",
    "table-load-failed",
    "too-many-broken-parts",
    "replica-readonly",
    "part-not-on-disk",
    "part-on-no-disk",
    "part-on-inactive-replica",
)


def availability(waits: Waits) -> Iterator[Finding]:
    table = waits.table
    if table.replicas and not table.node("replicas").gap and all(replica.is_lost for replica in table.replicas):
        yield finding(
            Severity.ERROR, "all-replicas-lost", table, "", "Every replica is marked as lost, so none can be cloned."
        )
        return
    for replica in table.replicas:
        if (cause := replica_cause(replica)) and cause.verdict is Verdict.STUCK:
            # The finding may come to stand for all tables of its server, whose backlogs differ.
            queued, uncopied = entry_count(len(replica.queue)), len(replica.uncopied)
            backlog = f"For this table, it has {queued} queued and {uncopied:,} to copy from the log."
            reason = waits.unavailable[replica] or cause
            state = finding(
                Severity.ERROR, cause.kind, table, replica.name, f"{cause.root} {backlog}", **reason.values
            )
            if reason.kind != cause.kind:  # the remedy for a read-only table depends on the reason
                if reason.kind not in (OUTDATED, MISMATCH):  # other checks report these
                    yield finding(Severity.ERROR, reason.kind, table, replica.name, reason.root, **reason.values)
                pointer = Advice(before=f"See the finding {reason.kind}.")
                state = replace(state, advice=pointer, cause=(reason.kind, replica.name))
            yield state


def log_gaps(waits: Waits) -> Iterator[Finding]:
    table = waits.table
    for replica in table.replicas:
        if replica.is_lost or not has_log_gap(table, replica) or "log_pointer" in table.changed(replica):
            continue
        first = table.node("log").children[0]
        if waits.is_overdue(table.node(f"log/{first}").stat.ctime / 1000):
            evidence = (
                f"The log starts at {first}, but the log_pointer of {replica.name} is "
                f"{replica.log_pointer} and it is not marked as lost."
            )
            yield finding(Severity.ERROR, "log-gap", table, replica.name, evidence)


def log_pointers(waits: Waits) -> Iterator[Finding]:
    """Report a pointer beyond the end of the log. The replica skips new entries, and its queue stays empty."""
    table, log = waits.table, waits.table.node("log")
    if log.gap or log.data is None:
        return
    end = log.next_number
    for replica in table.replicas:
        if replica.is_lost or replica.log_pointer is None or replica.log_pointer <= end:
            continue
        # An export of a busy table can list the log before it reads the pointer.
        moved = table.node(f"replicas/{replica.name}/log_pointer").stat
        is_certain = log.stat.pzxid > moved.mzxid or waits.is_overdue(moved.mtime / 1000)
        evidence = (
            f"The log_pointer of {replica.name} is {replica.log_pointer}, but the next log entry is log-{end:010}. "
            f"{replica.name} skips the entries below its pointer."
        )
        if not is_certain:
            evidence += " The pointer moved recently; repeat the check to rule out an inconsistent read."
        severity = Severity.ERROR if is_certain else Severity.UNKNOWN
        yield finding(severity, "log-pointer-ahead", table, replica.name, evidence)


def lag(waits: Waits) -> Iterator[Finding]:
    for replica, queue in waits.queues.items():
        missing = [
            each
            for each in queue.entries.values()
            if each.type in INSERT_TYPES and each.entry and not all(map(replica.has, each.entry.virtual_parts))
        ]
        oldest = min(missing, key=lambda each: each.time, default=None)
        if replica.is_active and oldest and waits.is_overdue(oldest.time):
            evidence = (
                f"{replica.name} is {duration(waits.table.age(oldest.time))} behind. "
                f"It has yet to fetch {listed(each.new_part for each in missing)}."
            )
            found = finding(Severity.WARNING, "replica-lagging", waits.table, replica.name, evidence)
            cause = waits.cause(replica, oldest)
            is_reported = cause.verdict is not Verdict.WAITING or cause.kind == HEALING
            yield replace(found, cause=(cause.kind, cause.replica)) if is_reported else found


def queues(waits: Waits) -> Iterator[Finding]:
    elsewhere = {*_REPORTED_ELSEWHERE, *(cause.kind for cause in waits.unavailable.values() if cause)}
    for each, cause in explained_causes(waits):
        if not each.entries or each.cause in elsewhere or (each.verdict is Verdict.WAITING and each.cause != HEALING):
            continue
        severity = Severity.ERROR if each.verdict is Verdict.STUCK else Severity.UNKNOWN
        if each.cause in ("running-too-long", HEALING):
            severity = Severity.WARNING
        evidence = f"{each.explanation} This affects {entry_count(len(each.entries))}."
        found = Finding(severity, each.cause, each.table, each.zookeeper_path, each.replica, evidence, each.advice)
        yield replace(found, cause=(cause.kind, cause.replica))


def mutations(waits: Waits) -> Iterator[Finding]:
    """Report the first stuck mutation of each active replica; the later ones wait for it."""
    for replica, progress in waits.mutations.items():
        if not replica.is_active:
            continue
        for mutation in progress.unfinished:
            if (cause := waits.mutation_cause(replica, mutation)).verdict is Verdict.STUCK:
                evidence = f"{sentence(replica, mutation, cause)} Parts to do: {progress.parts_to_do(mutation):,}."
                found = finding(Severity.ERROR, "mutation-stuck", waits.table, replica.name, evidence)
                help_ = cause_advice(waits.table, replica, cause)
                yield replace(found, advice=help_, cause=(cause.kind, cause.replica))
                break


def metadata(waits: Waits) -> Iterator[Finding]:
    table = waits.table
    for replica, queue in waits.queues.items():
        if queue.alters or replica.is_lost or not replica.is_complete:
            continue
        is_same = True
        for name in ("columns", "metadata"):
            shared, own = table.node(name), table.node(f"replicas/{replica.name}/{name}")
            difference = _difference(shared.text, own.text)
            is_same &= bool(shared.data and own.data) and not difference
            if difference and shared.data and own.data and waits.is_overdue(shared.stat.mtime / 1000):
                evidence = f"The {name} znode of {replica.name} {difference}, and no ALTER is pending."
                yield finding(Severity.WARNING, "metadata-differs", table, replica.name, evidence)
        if _has_wrong_version(waits, replica):
            version = table.node("metadata").stat.version
            evidence = (
                f"The metadata_version of {replica.name} is {replica.metadata_version}, the table's metadata znode "
                f"has version {version}, and no ALTER is queued. A replica that runs with such a version refuses "
                "every ALTER with CANNOT_ASSIGN_ALTER."
            )
            # Setting the version would hide an ALTER that the replica really missed.
            kind = "metadata-version-stale" if is_same else "alter-missing"
            yield finding(Severity.ERROR, kind, table, replica.name, evidence, version=version)


def _has_wrong_version(waits: Waits, replica: Replica) -> bool:
    table, shared = waits.table, waits.table.node("metadata")
    if shared.data is None or replica.metadata_version in (None, shared.stat.version):
        return False
    if table.snapshot.changed is None:
        return waits.is_overdue(shared.stat.mtime / 1000)
    return "metadata_version" not in table.changed(replica)


def _difference(shared: str, own: str) -> str:
    if shared == own:
        return ""
    expected, found = _lines(shared), _lines(own)
    lacking = listed(repr(line) for key, line in expected.items() if key not in found)
    extra = listed(repr(line) for key, line in found.items() if key not in expected)
    return " and ".join(filter(None, [lacking and f"lacks {lacking}", extra and f"has {extra}"]))


def _lines(text: str) -> dict[str, str]:
    """Releases differ in spacing and quoting, and in whether they write these optional lines."""
    optional = ("granularity bytes:", "merge parameters format version:")
    lines = (line for line in text.splitlines() if not line.startswith(optional) and not line.endswith(" columns:"))
    return {"".join(line.replace("`", "").split()): line for line in lines}
