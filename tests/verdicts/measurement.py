"""Compare the verdict of the default plan with what really happens to a loader's rows.

The truth never comes from verify's comparison with the run without faults. After each run, the rows of every
replica are compared with the known rows.
"""

from __future__ import annotations

import tempfile
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass, field, replace
from enum import StrEnum
from pathlib import Path
from unittest.mock import patch

from clickhouse_sim.verify import verification
from clickhouse_sim.verify.options import Options
from clickhouse_sim.verify.report import Report, Run, Verdict
from clickhouse_sim.verify.run.observation import observe
from clickhouse_sim.verify.run.schedule import Schedule
from clickhouse_sim.verify.tables.contents import Tables
from tests.verdicts.generator import ROWS, Loader


class Outcome(StrEnum):
    TRUE_PASS = "true pass"
    TRUE_ALARM = "true alarm"
    RACE = "race"  # the run left wrong rows, but its repetition did not
    GAVE_UP = "only gave up"
    INCONCLUSIVE = "inconclusive"
    FALSE_PASS = "false pass"
    FALSE_ALARM = "false alarm"


@dataclass(frozen=True, slots=True)
class Result:
    """`run` and `cause` describe what failed. After a true pass, `run` is a failure that needs several faults."""

    loader: str
    is_safe: bool
    outcome: Outcome
    runs: int
    run: str = ""
    cause: str = ""
    detail: str = ""


@dataclass(slots=True)
class _Audit:
    """`wrong` has the schedule and the tables of each run that did not leave the known rows."""

    runs: int = 0
    wrong: list[tuple[Schedule, str]] = field(default_factory=list)


def measure(loader: Loader, schedules: int, seed: int = 0) -> Result:
    """Run the default plan, and check its first failure. If it passes, explore `schedules` random schedules."""
    with tempfile.TemporaryDirectory() as folder, _audited() as audit:
        options, expect = _options(loader, Path(folder), seed)

        def result(outcome: Outcome, run: Run | None = None, detail: str = "") -> Result:
            if run is None or run.cause is None:
                return Result(loader.name, loader.is_safe, outcome, audit.runs, detail=detail)
            detail = f"{run.verdict}: {run.cause.explanation} {run.cause.remedy} {detail}".strip()
            return Result(loader.name, loader.is_safe, outcome, audit.runs, run.name, run.cause.kind, detail)

        report = _until_failure(options, loader.schema)
        if failure := _first(report, exit_code=1):
            repetition = _repeating(failure, replace(options, expect=expect))
            original = [rows for schedule, rows in audit.wrong if [*map(str, schedule)] == [repetition.schedule]]
            audit.wrong.clear()
            _until_failure(repetition, loader.schema)
            if original and not (audit.wrong or loader.is_safe):
                return result(Outcome.RACE, failure, original[0])
            is_true = bool(audit.wrong) and not loader.is_safe
            tables = audit.wrong[0][1] if audit.wrong else "The repeated run left the known rows."
            return result(Outcome.TRUE_ALARM if is_true else Outcome.FALSE_ALARM, failure, tables)

        if unclear := next((run for run in report.runs if run.verdict is Verdict.INCONCLUSIVE), None):
            return result(Outcome.INCONCLUSIVE, unclear, audit.wrong[0][1] if audit.wrong else "")
        if report.verdict is Verdict.GAVE_UP and not audit.wrong:
            return result(Outcome.GAVE_UP, _first(report, exit_code=3))

        if not audit.wrong:
            exploration = replace(options, expect=expect, explore=schedules)
            *_, report = verification.runs(exploration, loader.schema, only_explore=True)
        failure = _first(report, exit_code=1)
        for schedule, tables in audit.wrong:
            if len(schedule) <= 1:
                return result(Outcome.FALSE_PASS, failure, f"{schedule[0] if schedule else 'no fault'}: {tables}")
        if loader.is_unsafe:
            return result(Outcome.FALSE_PASS, failure, "It is unsafe by construction, but no run showed that.")
        if failure and (loader.is_safe or not audit.wrong):
            return result(Outcome.FALSE_ALARM, failure, audit.wrong[0][1] if audit.wrong else "")
        return result(Outcome.TRUE_PASS, failure)


def _options(loader: Loader, folder: Path, seed: int) -> tuple[Options, dict[str, Path]]:
    """Return the options of the default plan, and the known rows for `expect`."""
    (folder / "schema.sql").write_text(loader.schema)
    (folder / "events.jsonl").write_text("".join(f'{{"id": {id}, "name": "{name}"}}\n' for id, name in ROWS))
    options = Options(
        loader.command,
        folder / "schema.sql",
        seed=seed,
        clickhouse_version=loader.version,
        timeout=60,
        delay=0.01,  # the loader has no timeout
        routing=loader.routing,
        restart=loader.restart == "yes",
    )
    return options, {"events": folder / "events.jsonl"}


def _until_failure(options: Options, schema: str) -> Report:
    with closing(verification.runs(options, schema)) as reports:
        for report in reports:
            if report.verdict.exit_code == 1:
                break
    return report


def _first(report: Report, exit_code: int) -> Run | None:
    return next((run for run in report.runs if run.verdict.exit_code == exit_code), None)


def _repeating(run: Run, options: Options) -> Options:
    place = f"@insert:{run.position}" if run.position else f"@statement:{run.statement}" * bool(run.statement)
    return replace(options, schedule=run.fault + place)


@contextmanager
def _audited() -> Iterator[_Audit]:
    audit = _Audit()

    def observe_and_audit(cluster, options, schema, conditions, *others):
        seen = observe(cluster, options, schema, conditions, *others)
        audit.runs += 1
        is_comparable = conditions.deduplicates and seen.exit.status is not None
        if is_comparable and (wrong := _wrong_rows(seen.tables, has_finished=seen.exit.status == 0)):
            fired = [hit.injection for hit in seen.trial.faults.hits]
            audit.wrong.append((tuple(each for each in conditions.schedule if each.is_lag or each in fired), wrong))
        return seen

    with patch.object(verification, "observe", observe_and_audit):
        yield audit


def _wrong_rows(tables: Tables, has_finished: bool) -> str:
    """Describe a replica's rows if they are wrong. After an error exit, only a duplicate is."""
    known = {"default.events": [(str(id), name) for id, name in ROWS], "default.stage": []}
    for table, contents in tables.contents.items():
        for replica, counts in contents.copies.items():
            rows = sorted(counts.elements())
            if rows != known[table] if has_finished else len(counts) < len(rows):
                return f"{table} on {replica} has {rows}"
    return ""
