"""The report of `--migration` as text, for the reviewer of a pull request.

Each finding and gap begins with `path:line:`, so that an editor or a CI system can show it beside its statement.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

from clickhouse_sim.verify.coverage import BUDGET, GAPS, NOT_RUN, NOT_SELECTED, Verdict
from clickhouse_sim.verify.report import MigrationFiles, Report, Run, TableChange
from clickhouse_sim.verify.reports.history import history_lines
from replica.protocol.plurals import counted, listed

_NAMED_FILES = 5
_UNCHANGED_TABLES = 8  # more share one line


def migration_lines(report: Report, migration: MigrationFiles, *, verbose: bool = False) -> Iterator[str]:
    """Yield the files, what became of each table's rows, each finding and gap, and the verdict."""
    yield _headline(report, migration)
    yield from _table_lines(report.changes)
    remedies: set[str] = set()
    for run in _findings(report):
        yield ""
        if run.cause and run.cause.remedy in remedies:  # one remedy covers all statements
            run = replace(run, cause=replace(run.cause, remedy="As above."))
        remedies.add(run.cause.remedy if run.cause else "")
        yield from finding_lines(run, verbose=verbose)
    if not report.passed:
        yield ""
    if verbose:
        yield from (f"Note: {note}" for note in report.notes)
        yield from (f"Assumed: {phrase}" for phrase in report.assumed)
    yield _verdict(report, migration)


def finding_lines(run: Run, *, verbose: bool = False) -> Iterator[str]:
    """Yield the lines for a run with a cause."""
    if run.cause is None:
        return
    label = f"NOT CHECKED ({run.gap})" if run.gap else run.verdict.upper()
    yield f"{run.location}: {label}: {' '.join(run.cause.explanation.split())}"
    if run.verdict is not Verdict.GAVE_UP:  # a migration that has not finished rightly lacks rows
        yield from (f"  {difference.summary}" for difference in run.differences)
    yield f"  Remedy: {run.cause.remedy}"
    if run.gap in GAPS:
        yield f"  To pass without this check, add --accept {run.gap}"
    if verbose:
        yield from (f"  {line}" for line in history_lines(run))
        if run.repeat:
            yield f"  Repeat: {run.repeat}"
        if run.confirm:
            yield f"  Confirm on ClickHouse: {run.confirm}"


def _findings(report: Report) -> Iterator[Run]:
    """Yield a run for each cause, the worst first. A gap of the files is shown at each of its places."""
    for first, *others in report.findings():
        yield first
        if not first.repeat:
            yield from others


def _headline(report: Report, migration: MigrationFiles) -> str:
    parts = [f"{migration.runner} runner" if migration.runner == "plain" else migration.runner]
    if report.against:
        parts.append(f"at {', '.join(report.against)}")
    elif migration.assumes_one_server:
        parts.append("1 server (no file has ON CLUSTER)")
    elif report.shards[1:]:
        parts.append(f"{len(report.shards)} shards of {counted(len(report.shards[0]), 'replica')}")
    elif report.shards:
        replicas = len(report.shards[0])
        parts.append(f"{replicas} replicas" if replicas > 1 else "1 server")
    history = f" History: {counted(migration.earlier_files, 'file')}." if migration.earlier_files else ""
    names = [Path(file).name for file in migration.files]
    if len(names) > _NAMED_FILES:
        names = [f"{len(names)} files, from {names[0]} to {names[-1]}"]
    return f"{', '.join(parts)}.{history} New: {', '.join(names) or 'none'}"


def _table_lines(changes: list[TableChange]) -> Iterator[str]:
    unchanged = [
        each for each in changes if each.is_same and not (each.dropped_columns or each.lacks or each.unfed_from)
    ]
    if len(unchanged) > _UNCHANGED_TABLES:
        changes = [each for each in changes if each not in unchanged]
    names = [each.table.removeprefix("default.") for each in changes]
    for name, change in zip(names, changes, strict=True):
        yield f"  {name:<{max(map(len, names))}}  {_fate(change)}"
    if len(unchanged) > _UNCHANGED_TABLES:
        yield f"  {len(unchanged)} {'other ' if changes else ''}tables have the same rows as before"


def _fate(change: TableChange) -> str:
    if change.renamed_to:
        return f"renamed to {change.renamed_to.removeprefix('default.')}"
    if change.after is None:
        return f"dropped, with {counted(change.before or 0, 'row')}"
    text = counted(change.after, "row")
    if change.before is None:
        text = f"new, {text}"
    elif change.is_same:
        text += ", as before"
    elif change.before == change.after:
        text += ", with other values"
    else:
        text += f", {change.before:,} before"
    if change.dropped_columns:
        text += f"; dropped with their values: {', '.join(change.dropped_columns)}"
    if change.unfed_from:
        text += f"; it no longer gets the new rows of {listed(change.unfed_from)}"
    if change.lacks:
        text += f"; it lacks {counted(change.lacks, 'row')} that its views would make of the older rows"
    return text


def _removals(changes: list[TableChange]) -> list[str]:
    """Return what the files take away even without a fault. Only the reviewer knows whether that is meant."""
    shrunk, columns, unfed = [], [], []
    for change in changes:
        name = change.table.removeprefix("default.")
        if (change.after or 0) < (change.before or 0) and not change.renamed_to:
            shrunk.append(name)
        columns += [f"{name}.{column}" for column in change.dropped_columns]
        if change.unfed_from:
            origins = [table.removeprefix("default.") for table in change.unfed_from]
            unfed.append(f"{name} from {listed(origins)}")
    phrases = {"removes rows of": shrunk, "drops the values of": columns, "stops feeding": unfed}
    return [f"{phrase} {listed(names)}" for phrase, names in phrases.items() if names]


def _verdict(report: Report, migration: MigrationFiles) -> str:
    part = f" in part {report.split.part} of {report.split.parts}" if report.split else ""
    if report.verdict.exit_code == 1:
        return f"FAILED{part}"
    gaps = report.gaps()
    if report.verdict is not Verdict.EXACTLY_ONCE:
        names = [gap for gap in gaps if gap in GAPS and gap not in report.waived]
        if gaps[BUDGET] and BUDGET not in report.waived:
            return f"NOT VERIFIED{part}: the time of --budget ran out"
        if not names and gaps[NOT_RUN] and not report.findings():
            return f"NOT VERIFIED{part}: the verification ended early"
        return f"NOT VERIFIED{part}"
    if not migration.files:
        text = "there is no new migration"
    elif not report.statements:
        text = "the new files have no statement"
    else:
        tables = [table.removeprefix("default.") for table in report.live_tables]
        writer = f"a live writer on {listed(tables)}" if tables else "no live writer"
        text = f"row is lost or duplicated in {counted(report.executions, 'run')}, with {writer}"
        if removals := _removals(report.changes):
            text = f"the migration itself {'; '.join(removals)}. No other {text}"
        else:
            text = f"no {text}"
    unchecked = [gap for gap in gaps if gap in GAPS]
    if gaps[NOT_SELECTED]:
        unchecked.append("the faults that the options leave out")
    return f"PASSED{part}: {text}" + (f". Not checked: {', '.join(unchecked)}" if unchecked else "")
