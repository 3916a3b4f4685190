"""`scripts/compare-backends`: verify loaders on the model and on real servers, and compare the results of each cell.

The cases in `clickhouse_18/loaders` run on ClickHouse 18.16, each cell alone. The generated loaders of
`tests/verdicts` run on ClickHouse 26.11. They have hundreds of cells each, so both backends follow verify's default
plan, and a cell runs alone only if the plans end it differently.
"""

import json
import math
import sys
from collections import Counter, defaultdict
from contextlib import ExitStack
from dataclasses import replace
from functools import partial
from itertools import islice
from pathlib import Path
from tempfile import TemporaryDirectory

import click

from benchmarks.processes import NotInstalled
from clickhouse_sim.cli.commands.verify import options_of, verify
from clickhouse_sim.faults.catalog import FAULTS
from clickhouse_sim.verify.coverage import BEHIND_FINDING, NO_BASELINE, NOT_RUN, NOT_SELECTED
from clickhouse_sim.verify.invocation import report_of
from clickhouse_sim.verify.options import Options
from clickhouse_sim.verify.options.errors import BadOptions
from replica.api.fault_points import Point
from tests.support import clickhouse_18, clickhouse_26
from tests.verdicts import loader, measurement
from tests.verdicts.case import Case
from tests.verdicts.generator import generate

FOLDER = Path(__file__).with_name("clickhouse_18") / "loaders"
STAGING = ("delete_by_subquery", "exchange_retry", "ignored_replace_error", "stage_insert_select")
SCHEMAS = dict.fromkeys(STAGING, "staging") | {
    "copy_unsynced": "staging",
    "replace_synced": "staging",
    "retried_increment": "counters",
    "increment_then_exit": "counters",
    "job_log": "job_log",
    "plain_retry_distributed": "distributed",
    "split_on_memory": "partitioned",
    "view_and_copy": "view",
}
OPTIONS = {
    "crash_and_restart": {"restart": True, "keys": {"events": ("id",)}},
    "daemon": {"until_idle": 0.5},
    "job_log": {"restart": True},
    "offset_first": {"restart": True},
    "plain_retry_distributed": {"command": (sys.executable, "plain_retry.py"), "shards": 1},
    "seventh_batch": {"statements": (6, 7, 8)},
    "still_running": {"delay": 3},
}
CASES = sorted({path.stem for path in FOLDER.glob("*.py")} - {"ch"} | SCHEMAS.keys())
CANNOT_RUN = ("program-failed", "failed-insert")
SHARED_FAULTS = [name for name, fault in FAULTS.items() if not (fault.needs_model or fault.adds_client)]
MIDWAY = (Point.BETWEEN_PARTITIONS, Point.BETWEEN_TABLE_AND_VIEW)
MIDWAY_FAULTS = [name for name, fault in FAULTS.items() if fault.point in MIDWAY]
ATTEMPTS = 3
NO_FAULT = "no fault"
# These settings change no result, and save the reference some time on verify's many small queries.
LEAN_CONFIG = "<memory_worker_period_ms>1000</memory_worker_period_ms>"
LEAN_PROFILE = """<profiles><default>
    <query_profiler_real_time_period_ns>0</query_profiler_real_time_period_ns>
    <query_profiler_cpu_time_period_ns>0</query_profiler_cpu_time_period_ns>
    <memory_profiler_step>0</memory_profiler_step>
    <log_queries>0</log_queries>
    <output_format_parallel_formatting>0</output_format_parallel_formatting>
</default></profiles>"""
DIFFERENT, NOT_COMPARED = "cells that differ", "loaders that the servers cannot run"


def endings_in(report):
    """Map each fault and statement to its verdict or gap. The statement is 0 if the cell concerns a whole run."""
    statement_of = {insert: sent.number for sent in report.sent for insert in sent.inserts}
    endings = {}
    for cells in sorted(report.coverage, key=lambda cells: cells.verdict.severity):  # the worst comes last
        # A cell in a pause exists only if the program happened to pause there, as on a busy machine.
        is_in_pause = cells.fault in FAULTS and FAULTS[cells.fault].pause_share
        if cells.gap not in (NOT_SELECTED, "needs-model") and not is_in_pause:
            for statement in [*map(statement_of.get, cells.inserts), *cells.statements] or [0]:
                endings[cells.fault or NO_FAULT, statement] = cells.gap or str(cells.verdict)
    return endings


def run_alone(options, cells):
    """Return the endings of these cells, each from a run of its own."""
    statements_of, faults_at = defaultdict(list), defaultdict(list)
    for fault, statement in sorted(cells):
        if fault in FAULTS and statement:
            statements_of[fault].append(statement)
    for fault, statements in statements_of.items():
        faults_at[tuple(statements)].append(fault)
    endings = {}
    for statements, faults in faults_at.items():
        endings |= endings_in(report_of(replace(options, faults=tuple(faults), statements=statements), None, None))
    return {cell: ending for cell, ending in endings.items() if cell in cells}


def run_all_alone(options):
    """Return how each cell ends in a run of its own, and the cause if there is no baseline."""
    clean = report_of(replace(options, faults=("lost-request",), max_positions=1, statements=()), None, None)
    if cause := cause_without_faults(clean):
        return {(NO_FAULT, 0): str(clean.verdict)}, cause
    statements = options.statements or tuple(range(1, clean.statements + 1))
    endings = endings_in(report_of(replace(options, statements=statements), None, None))
    return endings | endings_in(report_of(replace(options, faults=("lag",), statements=()), None, None)), None


def run_plan(options):
    """On a busy machine, a client can time out without a fault. That says nothing about the backend."""
    for _ in range(ATTEMPTS):
        report = report_of(options, None, None)
        if not lacks_baseline(report):
            break
    return report


def lacks_baseline(report):
    return any(cells.gap == NO_BASELINE for cells in report.coverage)


def cause_without_faults(report):
    return next((run.cause for run in report.runs if run.cause and not run.fault), None)


def needs_one_backend(cell, model):
    fault, statement = FAULTS.get(cell[0]), cell[1]
    # The proxy cannot see that a SELECT has too many blocks for the queue of asynchronous inserts.
    if cell[0] == "timeout-exceeded-late" and cell not in model:
        return True
    # It injects a fault after a commit only when all of the insert's partitions and views are written.
    if fault and fault.point is Point.AFTER_COMMIT and any((name, statement) in model for name in MIDWAY_FAULTS):
        return True
    return bool(fault and fault.needs_model)


def is_before_quorum(cell, model):
    """The proxy injects these faults when the quorum is reached, so no replica lacks the rows."""
    fault, statement = cell
    return fault in ("quorum-timeout", "session-lost-after-commit") and ("quorum-timeout", statement) in model


def differing(model, real):
    cells = model.keys() | real.keys()
    return {cell for cell in cells if not needs_one_backend(cell, model) and model.get(cell) != real.get(cell)}


def compared(name, model, real):
    """Return a result as the results file stores it."""
    counts, notes, different = Counter(["loaders compared"]), [], differing(model, real)
    for cell in sorted(model.keys() | real.keys()):
        if needs_one_backend(cell, model):
            counts["cells not available"] += 1
        elif cell in different and real.get(cell) == "needs-model":  # the proxy has declared that it cannot decide
            counts["cells that only the model decides"] += 1
        elif cell in different and is_before_quorum(cell, model) and real.get(cell) == "exactly once":
            counts["cells that only the model runs before the quorum"] += 1
        elif cell in different:
            counts[DIFFERENT] += 1
            notes.append(f"{cell[0]} at statement {cell[1]}: model {model.get(cell)}, servers {real.get(cell)}")
        elif real[cell] in (BEHIND_FINDING, NOT_RUN):
            counts["cells that both skip after a finding"] += 1
        else:
            counts[f"cells equal: {real[cell]}"] += 1
    return {"loader": name, "counts": counts, "notes": notes}


def not_compared(name, cause):
    return {"loader": name, "counts": {NOT_COMPARED: 1}, "notes": [f"cannot run: {cause.explanation[:300]}"]}


def compare_case(case, urls, release):
    schema = FOLDER / f"{SCHEMAS.get(case, 'events')}.sql"
    options = Options((sys.executable, f"{case}.py"), schema, workdir=FOLDER, delay=0.5, outage_attempts=4)
    options = replace(options, budget=math.inf, **OPTIONS.get(case, {}))
    real, cause = run_all_alone(replace(options, against=urls))
    if cause and cause.kind in CANNOT_RUN:
        return not_compared(case, cause)
    model, _ = run_all_alone(replace(options, replicas=len(urls), clickhouse_version=release))
    return compared(case, model, real)


def compare_generated(case, urls, release, faults):
    """Two replicas are used, or three for a quorum. `faults` limits the comparison."""
    urls = urls[: 3 if case.parts["wait"].startswith("quorum") else 2]
    with TemporaryDirectory() as folder:
        measurement.write_schema(case, Path(folder))
        command = measurement.verify_command(case, Path(folder))
        with verify.make_context("verify", command[command.index("verify") + 1 :]) as context:
            options = options_of(context)
        program = (sys.executable, "-S", "-I", loader.__file__, case.name)  # no library, which only costs time
        options = replace(options, command=program, budget=math.inf, faults=faults, jobs=1)
        on_servers = replace(options, against=urls)
        on_model = replace(options, replicas=len(urls), clickhouse_version=release)

        report = run_plan(on_servers)
        if lacks_baseline(report):
            return not_compared(case.name, cause_without_faults(report))
        model_report = run_plan(on_model)
        model, real = endings_in(model_report), endings_in(report)
        # A plan depends on earlier findings, and the model also has those of its own faults.
        open_cells = differing(model, real) & model.keys() & real.keys()
        planned = compared(case.name, model, real)["notes"]
        model |= run_alone(on_model, open_cells)
        real |= run_alone(on_servers, open_cells)
    result = compared(case.name, model, real)
    result["counts"]["cells that were repeated alone"] = len(open_cells)
    if lacks_baseline(model_report):
        result["notes"].append(f"the model cannot run it: {cause_without_faults(model_report).explanation[:300]}")
    return result | {"in_the_plans": planned}


def uses_on_cluster(case):
    parts = case.parts
    return parts["flow"] == "exchange" or parts["truncate"] == "cluster" or parts["wait"] == "sync-all"


def generated_names(skip, count):
    """Take the loaders of `scripts/verdicts` in their order, except those with ON CLUSTER: the reference lacks it."""
    cases = (case for case, _ in generate(seed=0) if not uses_on_cluster(case))
    return [case.name for case in islice(cases, skip, skip + count)]


def read_results(path, faults):
    try:
        with path.open("a+") as file:  # fails now if results cannot be appended later
            file.seek(0)
            return {each["loader"]: each for each in map(json.loads, file) if each.get("faults", []) == list(faults)}
    except (OSError, KeyError, TypeError, ValueError) as problem:
        raise click.UsageError(f"Cannot use {path} for results: {problem}. Name another file.") from None


def start_servers(stack, is_generated):
    folder = Path(stack.enter_context(TemporaryDirectory()))
    if is_generated:
        servers = clickhouse_26.replicas(folder, 3, LEAN_CONFIG, LEAN_PROFILE)
    else:
        servers = clickhouse_18.replicas(folder)
    try:
        return tuple(map(clickhouse_18.url_of, stack.enter_context(servers)))
    except NotInstalled as problem:
        raise click.UsageError(str(problem)) from None


@click.command()
@click.argument("names", nargs=-1)
@click.option("--generated", is_flag=True, help="Use the loaders of scripts/verdicts, and ClickHouse 26.11.")
@click.option("--loaders", "count", type=click.IntRange(1), default=60, show_default=True, help="With --generated.")
@click.option("--skip", type=click.IntRange(0), default=0, help="Begin after this many generated loaders.")
@click.option(
    "--fault",
    "faults",
    multiple=True,
    type=click.Choice(SHARED_FAULTS),
    metavar="NAME",
    help="With --generated, compare only these faults.",
)
@click.option("--against", multiple=True, help="Empty replicas to use. Default: new ones.")
@click.option("--clickhouse-version", help="Release of the model. Default: 24.8, or current with --generated.")
@click.option(
    "--results",
    type=click.Path(dir_okay=False, path_type=Path),
    help="Append each result to this file as JSON, and do not verify the loaders that it has.",
)
def main(names, generated, count, skip, faults, against, clickhouse_version, results):
    """Compare the two backends of chsim verify.

    NAMES, as printed, select loaders. The exit code is 1 if a cell differs, or if a generated loader cannot run.
    """
    if generated:
        try:
            loaders = {name: Case.named(name) for name in names or generated_names(skip, count)}
        except ValueError as problem:
            raise click.UsageError(str(problem)) from None
        compare, release = partial(compare_generated, faults=faults), clickhouse_version or "current"
    else:
        if faults:
            raise click.UsageError("--fault needs --generated.")
        if unknown := set(names) - set(CASES):
            raise click.UsageError(f"There is no case {min(unknown)}. Add --generated, or use: {', '.join(CASES)}")
        loaders = {name: name for name in names or CASES}
        compare, release = compare_case, clickhouse_version or "24.8"

    stored, counts = read_results(results, faults) if results else {}, Counter()
    with ExitStack() as stack:
        urls = against or start_servers(stack, generated)
        for name, case in loaders.items():
            try:
                result = stored.get(name) or compare(case, urls, release)
            except BadOptions as problem:
                raise click.UsageError(str(problem)) from None
            if results and name not in stored:
                with results.open("a") as file:
                    file.write(json.dumps(result | {"faults": faults}) + "\n")
            click.echo("\n    ".join([f"{name}: {dict(result['counts'])}", *result["notes"]]))
            counts.update(result["counts"])
    for name, number in sorted(counts.items()):
        click.echo(f"{number:>6,} {name}")
    sys.exit(1 if counts[DIFFERENT] or (generated and counts[NOT_COMPARED]) else 0)


if __name__ == "__main__":
    main(prog_name="scripts/compare-backends")
