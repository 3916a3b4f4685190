"""Print the report of a rehearsal."""

from __future__ import annotations

import json
import shlex
from collections.abc import Iterator, Sequence
from dataclasses import asdict, replace
from typing import Any

from clickhouse_sim.cli.output.screen import write
from clickhouse_sim.inspector.diagnosis.remedies.step_lines import step_text
from clickhouse_sim.inspector.diagnosis.remedies.steps import Step
from clickhouse_sim.rehearsal.database import ASSUMPTIONS, DatabaseReport, DatabaseRun
from clickhouse_sim.rehearsal.outcome import Range
from clickhouse_sim.rehearsal.rehearsal import Report, Verdict
from clickhouse_sim.rehearsal.safety import Safety
from clickhouse_sim.rehearsal.table import TableReport, TableRun
from clickhouse_sim.terminal.escaping import printable, printable_json
from replica.protocol.plurals import counted, listed

_RANGES_SHOWN = 10
# With these, the report of safe steps has at most 15 lines.
_STEPS_IN_BRIEF = 7
_REASONS_IN_BRIEF = 3


def headline(report: TableReport) -> str:
    if report.verdict is Verdict.HARMFUL and report.with_steps:
        outcome = report.with_steps.outcome
        harms = []
        if outcome.lost:
            harms.append("lost")
        if outcome.duplicated:
            harms.append("duplicated")
        return f"rows {listed(harms)}".upper()
    return report.verdict.replace("-", " ").upper()


def summary(report: TableReport) -> str:
    if report.verdict is Verdict.NONE or report.with_steps is None:
        return " ".join(report.reasons)
    if report.verdict is Verdict.INCONCLUSIVE:
        if all(case.is_cured for case in report.other_cases):
            return "The steps end the stall in the simulator."
        return "\n".join(_open_questions(report))
    if report.verdict is Verdict.CURED:
        others = "".join(f", also if {case.otherwise}" for case in report.other_cases)
        return f"The steps lose and duplicate nothing with {counted(report.seeds, 'seed')}{others}."
    outcome = report.with_steps.outcome
    if report.verdict is Verdict.NOT_CURED:
        return f"The table still has {listed(outcome.problems) or 'pending work or replicas that differ'}."
    return f"The intervention {'ends' if outcome.is_cured else 'does not end'} the stall, and the rows are wrong."


def _open_questions(report: TableReport) -> Iterator[str]:
    failed = [case for case in report.other_cases if not case.is_cured]
    if report.safety.is_safe:
        yield "The steps harm no intact row in any of these cases, but may not be enough."
    elif all(case.run.is_harmless for case in failed):
        yield "The steps may not be enough."
    else:
        yield "The cure depends on what the snapshot does not show. Find out before you run the steps."
    for reason, case in zip(report.reasons, failed, strict=True):
        yield f"{reason}\n  To find out, run on {case.fact.replica}: {case.query}"
    options = (f"--confirm {shlex.quote(label)}" for label in dict.fromkeys(case.fact.label for case in failed))
    yield f"If the results rule out these cases, repeat the rehearsal with {' '.join(options)}"


def print_rehearsal(report: TableReport, *, as_json: bool, with_details: bool) -> None:
    if as_json:
        write(printable_json(json.dumps(_document(report), indent=2)) + "\n")
        return
    subject = f"{report.name}, given the confirmed facts" if report.confirmed else report.name
    if report.safety.is_safe and not with_details:
        _write_brief([*_brief_verdict(report), *_answer(report.safety, subject, report.steps)], report.steps)
        return
    lines = [f"{headline(report)}. {summary(report)}", *_answer(report.safety, subject, report.steps), ""]
    place = "" if report.zookeeper_path in ("", report.name) else f" ({report.zookeeper_path})"
    lines += [f"Table {report.name}{place}"]
    if report.without:
        lines += ["", "Without intervention:", *_run(report.without)]
    if report.steps:
        lines += ["", "Intervention:", *_numbered(report.steps)]
    if report.with_steps:
        lines += ["", "With it:", *_run(report.with_steps)]
        lines += _fields({"Confirmed": report.confirmed})
    for case in report.other_cases:
        if not case.is_cured:
            lines += ["", f"With it, if {case.otherwise}:", *_run(replace(case.run, assumptions=[]))]
        if case.other_run:
            lines += ["", f"The remedy if {case.otherwise}:"]
            lines += _numbered(case.other_steps)
            lines += ["", f"With that ({case.other_run.verdict.replace('-', ' ')}):", *_run(case.other_run)]
    write(printable("\n".join([*lines, ""])))


def print_database_rehearsal(report: DatabaseReport, *, as_json: bool, with_details: bool) -> None:
    if as_json:
        write(printable_json(json.dumps(_database_document(report), indent=2)) + "\n")
        return
    conclusion = {
        Verdict.CURED: f"CURED. The replicas follow the log and lose no rows with {counted(report.seeds, 'seed')}.",
        Verdict.HARMFUL: "ROWS LOST. The database no longer has rows of which no other copy is known.",
    }.get(report.verdict, f"{report.verdict.replace('-', ' ').upper()}.")
    conclusion = " ".join([conclusion, *(each for each in report.reasons if each not in report.safety.reasons)])
    answer = _answer(report.safety, report.name, report.steps)
    if report.safety.is_safe and report.with_steps and not with_details:
        remaining = report.with_steps.problems
        if remaining:
            conclusion += f" It still has {listed(remaining)}."
        _write_brief([conclusion, *answer], report.steps)
        return
    lines = [conclusion, *answer, "", f"Database {report.name} ({report.zookeeper_path})"]
    if report.without:
        lines += [
            "",
            "Without intervention:",
            *_fields({"Findings": report.without.problems or ["none"]}),
        ]
    if report.steps:
        lines += ["", "Intervention:", *_numbered(report.steps)]
    if report.with_steps:
        lines += [
            "",
            "With it:",
            *_database_run(report.with_steps),
            *_fields({"Assumed": list(ASSUMPTIONS)}),
        ]
    write(printable("\n".join([*lines, ""])))


def _answer(safety: Safety, subject: str, steps: Sequence[Step]) -> list[str]:
    """Return the lines after the verdict, which say whether the steps can be run."""
    if not steps:
        return []
    if safety.is_safe:
        return [f"The steps are safe to run: they lose and duplicate no row of {subject}."]
    if safety.is_safe is None:
        return ["The steps are not known to be safe:", *(f"  {reason}" for reason in safety.reasons)]
    return [" ".join(["Do not run them.", *safety.reasons])]


def _brief_verdict(report: TableReport) -> list[str]:
    if report.verdict is Verdict.CURED:
        return [f"CURED. The stall ends with {counted(report.seeds, 'seed')}."]
    if report.verdict is Verdict.INCONCLUSIVE:
        cases = [f"  {case.otherwise}" for case in report.other_cases if not case.is_cured]
        return ["INCONCLUSIVE. They end the stall, except if:", *_shortened(cases, _REASONS_IN_BRIEF, "case")]
    error = f" {report.with_steps.failed_step}" if report.with_steps and report.with_steps.failed_step else ""
    return [f"{headline(report)}. {summary(report)}{error}"]


def _write_brief(verdict: list[str], steps: Sequence[Step]) -> None:
    shown = _shortened(_numbered(steps), _STEPS_IN_BRIEF, "step")
    lines = [*verdict, *shown, "", "Run `chsim check` after the steps. --details prints the whole report."]
    write(printable("".join(" ".join(line.splitlines()) + "\n" for line in lines)))


def _shortened(lines: list[str], limit: int, noun: str) -> list[str]:
    if len(lines) <= limit:
        return lines
    return [*lines[: limit - 1], f"  and {counted(len(lines) - limit + 1, f'more {noun}')}"]


def _numbered(steps: Sequence[Step]) -> list[str]:
    return [f"  {number}. {step_text(step)}" for number, step in enumerate(steps, 1)]


def _database_run(run: DatabaseRun) -> Iterator[str]:
    lost = [f"rows of {rows.table} on {rows.replica}: {rows.note}" for rows in run.lost]
    error = [run.failed_step] if run.failed_step else []
    return _fields(
        {
            "Error": error,
            "Findings": run.problems or ["none"],
            "Lost": lost or ["unknown" if run.doubts else "nothing"],
        }
    )


def _common_fields(report: Report[Any]) -> dict[str, object]:
    return {
        "verdict": report.verdict,
        "exit_code": report.verdict.exit_code,
        "is_safe": report.safety.is_safe,
        "safety_reasons": report.safety.reasons,
        "zookeeper_path": report.zookeeper_path,
        "seeds": report.seeds,
        "is_reproduced": report.is_reproduced,
        "reasons": report.reasons,
        "steps": [step.record() for step in report.steps],
    }


def _database_document(report: DatabaseReport) -> dict[str, object]:
    return {
        **_common_fields(report),
        "database": report.name,
        "without_intervention": report.without and asdict(report.without),
        "with_intervention": report.with_steps and asdict(report.with_steps),
        "assumptions": ASSUMPTIONS,
    }


def _document(report: TableReport) -> dict[str, object]:
    def run(each: TableRun | None) -> dict[str, object] | None:
        if each is None:
            return None
        return {
            "seed": each.seed,
            **asdict(each.outcome),
            "failed_step": each.failed_step,
            "assumptions": each.assumptions,
        }

    return {
        **_common_fields(report),
        "table": report.name,
        "without_intervention": run(report.without),
        "with_intervention": run(report.with_steps),
        "confirmed": report.confirmed,
        "unknown_facts": [
            {
                **asdict(case.fact),
                "assumed": case.assumed,
                "query": case.query,
                "is_cured_otherwise": case.is_cured,
                "is_harmless_otherwise": case.run.is_harmless,
                "otherwise": run(replace(case.run, assumptions=[])),
                "other_steps": [step.record() for step in case.other_steps],
                "with_other_steps": run(case.other_run),
            }
            for case in report.other_cases
        ],
    }


def _run(run: TableRun) -> Iterator[str]:
    outcome = run.outcome
    fields = {
        "Error": [run.failed_step] if run.failed_step else [],
        "Queues": ["drain" if outcome.queues_drain else "do not drain"],
        "Mutations": ["none is left" if outcome.mutations_finish else "do not finish"],
        "Replicas": ["agree" if outcome.replicas_agree else "do not agree"],
        "Findings": [", ".join(outcome.problems) or "none"],
        "Lost": _ranges(outcome.lost) or ["nothing"],
        "Duplicated": _ranges(outcome.duplicated) or ["nothing"],
        "Unavailable": _ranges(outcome.unavailable),
        "Added": _ranges(outcome.added),
        "Assumed": run.assumptions,
    }
    return _fields(fields)


def _fields(fields: dict[str, list[str]]) -> Iterator[str]:
    for name, values in fields.items():
        for index, value in enumerate(values):
            label = f"{name}:" if index == 0 else ""
            yield f"  {label:<13}{value}"


def _ranges(ranges: list[Range]) -> list[str]:
    lines = []
    for each in ranges[:_RANGES_SHOWN]:
        first, last = each.first_block, each.last_block
        blocks = f"block {first}" if first == last else f"blocks {first} to {last}"
        lines.append(f"partition {each.partition}, {blocks}: {each.note}")
    if (more := len(ranges) - _RANGES_SHOWN) > 0:
        lines.append(f"{counted(more, 'more range')}; --format json lists all")
    return lines
