"""Report the directories in detached/ whose rows may be nowhere else, with steps to look at them."""

from __future__ import annotations

import hashlib
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator
from itertools import count, groupby
from operator import attrgetter

from clickhouse_sim.access.redaction import HIDDEN
from clickhouse_sim.inspector.diagnosis.facts.parts import Part, Rows
from clickhouse_sim.inspector.diagnosis.findings import Finding, Severity
from clickhouse_sim.inspector.diagnosis.parts.directories import Directory, assess, directories_of
from clickhouse_sim.inspector.diagnosis.remedies.steps import Step, Type
from clickhouse_sim.inspector.diagnosis.remedies.templates import advice
from clickhouse_sim.inspector.diagnosis.waits.waits import Waits
from clickhouse_sim.inspector.model.copies import Copy, plain_tables
from clickhouse_sim.inspector.model.entries import decode_part, outermost
from clickhouse_sim.inspector.model.hosts import labels
from clickhouse_sim.inspector.model.ownership import definition_on
from clickhouse_sim.inspector.sources.discovery import is_named, sql_name
from clickhouse_sim.inspector.sources.snapshot import Snapshot
from replica.protocol.part_name import PartName
from replica.protocol.part_set import PartSet
from replica.protocol.plurals import listed
from replica.protocol.quoting import readable_size

_KIND = "rows-detached"
_SIDE_DATABASE = "chsim_backup"
_MOST_NAMED = 10


def of_replicas(waits: Waits, accepted: Collection[str]) -> Iterator[Finding]:
    """Yield at most one finding."""
    unproven, _, present = assess(waits)
    if unproven:
        yield _finding(waits.table.name, waits.table.path, unproven, present, accepted)


def unchecked(tables: Iterable[Waits]) -> Iterator[str]:
    """Name the tables with covered directories. No system table shows that active parts have the same rows."""
    if names := sorted({waits.table.name for waits in tables if assess(waits).covered}):
        yield (
            f"the rows in detached/ of {listed(names)}, which active parts cover "
            "(harmless after a crash, but look at them if Keeper was restored from a backup)"
        )


def of_plain_tables(snapshot: Snapshot, accepted: Collection[str]) -> Iterator[Finding]:
    """Yield a finding for each non-replicated table with directories that it has detached by itself.

    A covering part proves nothing here, because merges span the gap and block numbers are reused after a restart.
    """
    for report in snapshot.servers:
        replicated = {
            (row["database"], row["table"]) for row in report.rows.get("replicas", ()) if row["zookeeper_path"]
        }
        by_table = defaultdict(list)
        for found in directories_of(report, labels(snapshot)[report.name], report.rows.get("detached_parts", [])):
            is_selected = not snapshot.scope or is_named([found.table], snapshot.scope)
            if (
                found.table not in replicated
                and is_selected
                and not (found.part and found.reason in ("", "attaching"))
            ):
                by_table[found.table].append(found)
        for name, own in by_table.items():
            rows = (row for row in report.rows.get("parts", ()) if (row["database"], row["table"]) == name)
            active = outermost(filter(None, (decode_part(row["name"]) for row in rows if row["active"])))
            if unproven := [found for found in own if not _has_sources(active, found.part)]:
                yield _finding(".".join(name), "", unproven, PartSet(), accepted)


def _has_sources(active: PartSet, part: PartName | None) -> bool:
    """Whether the parts from which it was merged are active."""
    sources = [Part(name, True) for name in active.covered_by(part) if name != part] if part else []
    return part is not None and Rows(sources).has(Part(part, True))


def _finding(table: str, path: str, found: list[Directory], present: PartSet, accepted: Collection[str]) -> Finding:
    missing: list[Directory] = []
    doubtful: list[Directory] = []
    for each in found:
        is_covered = each.part and present.containing(each.part)
        (doubtful if is_covered or each.may_be_outdated else missing).append(each)
    evidence = " ".join(filter(None, [_missing_rows(missing), _uncompared(doubtful)]))
    severity = Severity.WARNING if missing else Severity.UNKNOWN

    names = sorted((directory.name, directory.date) for directory in found)
    token = hashlib.sha256(repr((table, path, names)).encode()).hexdigest()[:10]
    if token in accepted:
        return Finding(Severity.INFO, _KIND, table, path, found[0].replica, f"{evidence} They are accepted.")
    drop = [Step(Type.DROP_DETACHED, each.replica, each.table, each.name) for each in found]
    intact = [directory for directory in found if directory.part and not directory.reason.startswith("broken")]
    help_ = advice(_KIND, found[0].table, token=token, drop=drop, look=list(_loading(intact)) or None)
    return Finding(severity, _KIND, table, path, found[0].replica, evidence, help_)


def _missing_rows(found: list[Directory]) -> str:
    """Return the sentence for the directories that no active part covers, or ""."""
    if not found:
        return ""
    sentence = f"Rows may be MISSING from the table, because no active part covers {_described(found)}."
    if any(each.is_of_restore for each in found):
        sentence += (
            " A restore of the znodes has moved directories here and numbered the blocks again. If you followed the "
            "steps of check, those that it did not name as given up are copies. Otherwise, look at their rows."
        )
    return sentence


def _uncompared(found: list[Directory]) -> str:
    """Return the sentence for the directories that are probably copies, or ""."""
    if not found:
        return ""
    return (
        f"Block numbers cannot show whether the table needs {_described(found)}. A restore of the znodes "
        "leaves such copies."
    )


def _described(found: list[Directory]) -> str:
    """Name each with its blocks and size, except those inside another: "detached/7_3_5_1 on r2 (blocks 3 to 5…)"."""
    largest = outermost(sorted((each.part for each in found if each.part), key=lambda part: -part.level))
    copies: dict[str, list[Directory]] = defaultdict(list)
    for each in found:
        if each.part is None or largest.containing(each.part) in (None, each.part):
            copies[each.name].append(each)
    phrases = []
    for name, (first, *others) in sorted(copies.items()):
        phrase = f"detached/{name} on {listed(each.replica for each in (first, *others))}"
        if facts := ", ".join(_facts(first)):
            phrase += f" ({facts})"
        phrases.append(phrase)
    return listed(phrases, _MOST_NAMED)


def _facts(found: Directory) -> Iterator[str]:
    if part := found.part:
        blocks = f"blocks {part.min_block} to {part.max_block}"
        if part.blocks_count == 1:
            blocks = f"block {part.min_block}"
        yield f"{blocks} of partition {part.partition_id}"
    if found.row["bytes_on_disk"] >= 0:
        yield readable_size(found.row["bytes_on_disk"])


def _loading(intact: list[Directory]) -> Iterator[Step]:
    """Yield the steps that load copies of the directories into a new non-replicated table on each server."""
    for replica, own in groupby(intact, attrgetter("replica")):
        first, *_ = directories = list(own)
        # DDL in the table's own database may be replicated, or impossible.
        names = ((_SIDE_DATABASE, f"{'_'.join(first.table)}_{number}") for number in count(1))
        side = next(name for name in names if name not in plain_tables(first.report))
        definition = Copy(first.report, definition_on(first.report, first.table)).definition
        clauses = definition.keys + definition.settings if definition else ""  # recent releases copy them
        text = f" AS {sql_name(first.table)} ENGINE = MergeTree{'' if HIDDEN in clauses else clauses}"
        yield Step(Type.CREATE_DATABASE, replica, side)
        yield Step(Type.CREATE_TABLE, replica, side, "TABLE", text)
        for each in directories:
            yield Step(Type.COPY_DETACHED, replica, side, each.name, str(each.part), other=first.table)
            yield Step(Type.ATTACH_PART, replica, side, str(each.part))
