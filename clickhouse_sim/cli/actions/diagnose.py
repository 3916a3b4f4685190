"""Implementation of `chsim snapshot`, `why` and `check`."""

from __future__ import annotations

import math
import re
from collections import Counter
from collections.abc import Collection, Iterator
from pathlib import Path
from typing import TYPE_CHECKING

import click

from clickhouse_sim.cli.actions.origin import Origin, even_without_keeper, require_replica
from clickhouse_sim.cli.output.diagnoses import print_explanations, print_findings
from clickhouse_sim.cli.output.messages import narrate, reporting_if_slow
from clickhouse_sim.cli.output.render import Renderer
from clickhouse_sim.cli.output.screen import write
from clickhouse_sim.inspector.diagnosis.coverage import gaps
from clickhouse_sim.inspector.diagnosis.definitions.missing_views import missing_views
from clickhouse_sim.inspector.diagnosis.diagnosis import Diagnosis
from clickhouse_sim.inspector.diagnosis.findings import Finding, Severity, exit_code
from clickhouse_sim.inspector.diagnosis.remedies.cautions import caution
from clickhouse_sim.inspector.diagnosis.replicas.retry_checks import window_note
from clickhouse_sim.inspector.diagnosis.waits.explanations import Explanation, Question
from clickhouse_sim.inspector.diagnosis.wording import entry_count
from clickhouse_sim.inspector.model.copies import Catalog
from clickhouse_sim.inspector.model.decoding import decode_tables
from clickhouse_sim.inspector.model.entries import decode_part
from clickhouse_sim.inspector.model.servers import selected_states
from clickhouse_sim.inspector.model.shards import send_queues, sharded_tables
from clickhouse_sim.inspector.model.table import Table
from clickhouse_sim.inspector.sources.capture import Detail, capture_ids
from clickhouse_sim.inspector.sources.selection import only_selected
from clickhouse_sim.inspector.sources.snapshot import Snapshot, Structure, is_path
from clickhouse_sim.inspector.sources.snapshot_file import save, snapshot_lines
from clickhouse_sim.inspector.unread import unread_notes, unregistered_notes
from replica.protocol.plurals import counted, listed

if TYPE_CHECKING:
    from clickhouse_sim.cli.output.metrics import Metrics

_UNASKED_READ_SECONDS = 10  # for the deduplication ids, without --retry-within


def write_snapshot(table: str | None, output: Path, origin: Origin) -> None:
    if not output.parent.is_dir():
        raise click.UsageError(f"The directory {output.parent} does not exist.")
    with even_without_keeper(lambda: origin.capture(table, Detail.EVERYTHING)) as snapshot:
        _write(snapshot, table, output)


def _write(snapshot: Snapshot, table: str | None, output: Path) -> None:
    tables = decode_tables(snapshot)
    if table:
        names = {each.table_name for found in tables for each in found.replicas}
        names |= {each.table_name for each in send_queues(snapshot)}
        catalog = Catalog(snapshot, tables)
        names |= catalog.selected_names() | catalog.selected_views()
        names |= {name for view in missing_views(catalog) for name in (view.source, view.target)}
        snapshot = only_selected(snapshot, names | {each.table_name for each in selected_states(snapshot)})
    if output == Path("-"):
        write(b"".join(snapshot_lines(snapshot)))
    else:
        save(snapshot, output)
    for note in unread_notes(snapshot, tables):
        narrate(note)
    content = listed([*_ddl_counts(snapshot), counted(len(tables), "table")])
    narrate(f"Wrote {counted(len(snapshot.nodes), 'znode')} of {content} to {output}.")


def _ddl_counts(snapshot: Snapshot) -> list[str]:
    counts = Counter(snapshot.structures[path] for path in snapshot.ddl_logs)
    nouns = {Structure.DDL_QUEUE: "DDL queue", Structure.DATABASE: "Replicated database"}
    return [counted(counts[structure], noun) for structure, noun in nouns.items() if counts[structure]]


def _shard_notes(diagnosis: Diagnosis) -> list[str]:
    counts = [f"{name} has {len(shards)}" for name, shards in sharded_tables(diagnosis.tables).items()]
    return [f"Each shard counts as a table: {listed(counts)}."] if counts else []


def _unchecked_notes(diagnosis: Diagnosis) -> list[str]:
    phrases = diagnosis.unchecked()
    return [f"Not checked: {'; '.join(phrases)}."] if phrases else []


def question_of(replica: str | None, entry: str | None, part: str | None, mutation: str | None) -> Question:
    """Numbers may lack their leading zeros. Raises click.UsageError."""
    if sum(each is not None for each in (entry, part, mutation)) > 1:
        raise click.UsageError("Use only one of --entry, --part and --mutation.")
    if entry is not None:
        if not (found := re.fullmatch(r"(queue-|log-|query-)?([0-9]{1,10})", entry)):
            raise click.UsageError(
                f"{entry!r} is not an entry name such as queue-0000000012, queue-12, log-7 or query-3."
            )
        return Question(replica, entry=f"{found[1] or 'queue-'}{found[2]:0>10}")
    if part is not None:
        if not (name := decode_part(part)):
            raise click.UsageError(f"{part!r} is not a part name such as 202611_3_3_0.")
        return Question(replica, part=name)
    if mutation is not None and not mutation.isdecimal():
        raise click.UsageError(f"{mutation!r} is not a mutation id such as 0000000003 or 3.")
    return Question(replica, mutation=mutation and mutation.zfill(10))


def show_why(table: str | None, question: Question, stuck_after: float, origin: Origin, renderer: Renderer) -> None:
    with even_without_keeper(lambda: origin.capture(table, Detail.DIAGNOSIS)) as snapshot:
        _explain(Diagnosis(snapshot, stuck_after), question, renderer)


def _explain(diagnosis: Diagnosis, question: Question, renderer: Renderer) -> None:
    """Print the explanations, and then notes on what was not read, what else is wrong and what was checked."""
    require_replica(question.replica, diagnosis.tables, _hosts(diagnosis))
    explanations = diagnosis.explanations(question)
    print_explanations(explanations, renderer)

    findings = diagnosis.findings()
    unread = _unread(diagnosis, findings, question)
    notes = [*unread, *_whereabouts(diagnosis.tables, question)]
    if explanations:
        notes += diagnosis.limits()
    elif diagnosis.tables or diagnosis.has_ddl or diagnosis.send_queues:
        limit = " in the znodes that could be read" if unread else ""
        notes.append(f"{_nothing_waits(diagnosis.tables, question)}{limit}.")
    if question == Question() and (kinds := _unexplained_kinds(findings, explanations)):
        notes.append(f"`chsim check` also reports {listed(kinds)}.")
    if counts := _ddl_counts(diagnosis.snapshot):
        notes.append(f"Checked {listed([*counts, counted(len(diagnosis.tables), 'table')])}.")
    for note in [*notes, *_shard_notes(diagnosis), *_unchecked_notes(diagnosis)]:
        narrate(f"{caution(note)} {note}".lstrip())


def _hosts(diagnosis: Diagnosis) -> list[str]:
    """Return what --replica may name besides the replicas of tables."""
    hosts = [host for queue in diagnosis.ddl_queues for host in queue.hosts]
    hosts += (name for database in diagnosis.databases for replica in database.all_replicas for name in replica.names)
    hosts += (queue.server for queue in diagnosis.send_queues)
    return hosts


def _unread(diagnosis: Diagnosis, findings: list[Finding], question: Question) -> list[str]:
    """Return a sentence for each thing that could not be read, and so may hide a wait."""
    notes = unread_notes(diagnosis.snapshot, diagnosis.tables)
    if diagnosis.has_ddl or diagnosis.send_queues:  # then it is no fault that there are no tables
        reported = {finding.evidence for finding in findings}
        notes = [note for note in notes if note in reported]
    notes += (problem.evidence for problem in diagnosis.ddl_problems if problem.kind == "unreadable")
    notes += (gap.evidence for gap in gaps(diagnosis.snapshot, diagnosis.tables))
    notes += unregistered_notes(diagnosis.snapshot, diagnosis.tables, question.replica)
    return notes


def _unexplained_kinds(findings: list[Finding], explanations: list[Explanation]) -> list[str]:
    """Return the kinds of errors and warnings that no explanation has as its cause."""
    kinds = {finding.kind for finding in findings if finding.severity in (Severity.ERROR, Severity.WARNING)}
    return sorted(kinds - {explanation.cause for explanation in explanations})


def _whereabouts(tables: list[Table], question: Question) -> Iterator[str]:
    if (part := question.part) is None:
        return
    holders = [(table, replica) for table in tables for replica in table.holders(part)]
    for table, replica in holders:
        covering = replica.parts.containing(part) or part
        state = " (not active)" if replica.is_active is False else ""
        within = f" within {covering}" if covering != part else ""
        yield f"{table.path}: {replica.name}{state} has {part}{within}."
    if not holders:
        yield f"{part} was not found on any replica."


def _nothing_waits(tables: list[Table], question: Question) -> str:
    if question.mutation:
        if any(each.id == question.mutation for table in tables for each in table.mutations):
            return f"Mutation {question.mutation} is done"
        return f"There is no mutation {question.mutation}"
    if question.entry:
        return f"There is no pending entry {question.entry}"
    return f"No pending entry involves {question.part}" if question.part else "No entry or mutation is pending"


def _pending_work(diagnosis: Diagnosis) -> str:
    entries = sum(len(queue.entries) for waits in diagnosis.waits for queue in waits.queues.values())
    mutations = sum(
        len({each.id for progress in waits.mutations.values() for each in progress.unfinished})
        for waits in diagnosis.waits
    )
    tasks = len({(each.path, task.name) for each in diagnosis.ddl_problems for task in each.tasks})
    counts = [entries and entry_count(entries), mutations and counted(mutations, "mutation")]
    files, moves = sum(each.row["data_files"] for each in diagnosis.send_queues), len(diagnosis.moves)
    counts += [tasks and counted(tasks, "DDL task"), moves and counted(moves, "part move")]
    return listed(filter(None, [*counts, files and f"{counted(files, 'file')} in send queues"]))


def run_check(
    table: str | None,
    stuck_after: float,
    origin: Origin,
    renderer: Renderer,
    accepted: Collection[str] = (),
    retry_within: float | None = None,
) -> int:
    """Return the exit code."""
    with even_without_keeper(lambda: origin.capture(table, Detail.DIAGNOSIS)) as snapshot:
        shows_window = bool(snapshot.tables) and (retry_within is not None or _names_one_table(snapshot, table))
        if shows_window:
            _read_ids(origin, snapshot, math.inf if retry_within else origin.rate * _UNASKED_READ_SECONDS)
        diagnosis = Diagnosis(snapshot, stuck_after, accepted, retry_within)
        findings = diagnosis.root_causes()
        print_findings(findings, renderer)
        if shows_window:
            for each in diagnosis.tables:
                narrate(window_note(each))
        _summarize(diagnosis, findings)
        return exit_code(findings)


def export_check(
    table: str | None,
    stuck_after: float,
    origin: Origin,
    metrics: Metrics,
    accepted: Collection[str],
    retry_within: float | None,
) -> int:
    """Print the metrics and return the exit code. After an error, `metrics` has what was learned before it."""
    metrics.scope = table or ""
    metrics.source = origin.name
    with even_without_keeper(lambda: origin.capture(table, Detail.DIAGNOSIS)) as snapshot:
        if snapshot.tables and retry_within:
            _read_ids(origin, snapshot, math.inf)
        diagnosis = Diagnosis(snapshot, stuck_after, accepted, retry_within)
        metrics.diagnosis, metrics.findings = diagnosis, (findings := diagnosis.root_causes())
        _summarize(diagnosis, findings)
    metrics.print(exit_code(findings), is_completed=True)
    return exit_code(findings)


def _read_ids(origin: Origin, snapshot: Snapshot, most: float) -> None:
    if not origin.snapshot:
        with reporting_if_slow("Reading the deduplication ids."):
            origin.source().read(lambda reader: capture_ids(reader, snapshot, snapshot.tables, most))


def _names_one_table(snapshot: Snapshot, table: str | None) -> bool:
    """A name selects all shards of the table."""
    if table and is_path(table):
        return snapshot.tables == [table.rstrip("/") or "/"]
    return bool(table) and not snapshot.named_database


def _summarize(diagnosis: Diagnosis, findings: list[Finding]) -> None:
    for note in [*diagnosis.limits(), *_shard_notes(diagnosis), *_unchecked_notes(diagnosis)]:
        narrate(note)
    if not findings and (pending := _pending_work(diagnosis)):
        narrate(f"Pending but not overdue: {pending}. See `chsim why`.")
    counts = ", ".join(
        f"{severity}: {count:,}" for severity, count in Counter(each.severity for each in findings).items()
    )
    replicas = counted(sum(len(each.replicas) for each in diagnosis.tables), "replica")
    result = f"{counted(len(findings), 'finding')} ({counts})" if findings else "no findings"
    checked = [*_ddl_counts(diagnosis.snapshot), counted(len(diagnosis.tables), "table"), replicas]
    if "/" in diagnosis.snapshot.unsearched and not diagnosis.tables:
        servers = sum(not server.error for server in diagnosis.snapshot.servers)
        checked = [f"{counted(servers, 'server')} without the tables' znodes"]
    if diagnosis.send_queues:
        checked.append(counted(len(diagnosis.send_queues), "send queue"))
    narrate(f"Checked {listed(checked, len(checked))}: {result}.")
