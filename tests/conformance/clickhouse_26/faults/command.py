"""`scripts/differential --faults`: compare or record cells, reproduce a defect, or search for more."""

import itertools
import json
import random
import re
import threading
from dataclasses import asdict, replace

import click

from tests.conformance.clickhouse_26.faults import pairs
from tests.conformance.clickhouse_26.faults.defects import DEFECTS, Script
from tests.conformance.clickhouse_26.faults.operations import OPERATIONS
from tests.conformance.clickhouse_26.faults.races import racing_errors
from tests.conformance.clickhouse_26.faults.recording import PATH, Recording, differing_fields
from tests.conformance.clickhouse_26.faults.runner import baselines, run_cells, temporary_cluster


def selected(cells, pattern="", sample=None, seed=0, part=(1, 1)):
    """Return the cells whose name matches, or a seeded sample of them. The `part` (2, 5) is the second fifth."""
    cells = [cell for cell in cells if re.search(pattern, str(cell))]
    if sample is not None and sample < len(cells):
        cells = random.Random(seed).sample(cells, sample)
    number, parts = part
    return cells[number - 1 :: parts]


def difference(recording, side, cell, outcome):
    """Describe how an outcome differs from the nearest recorded one, or return None if it is recorded."""
    # A race is too rare to be recorded in each of its cells. The model is held to the recorded errors.
    errors = racing_errors(cell, outcome.error) if side == "ClickHouse" else (outcome.error,)
    if any(recording.allows(cell, replace(outcome, error=error)) for error in errors):
        return None
    if cell not in recording.outcomes:
        return f"{cell} is not recorded. Run: scripts/differential --faults '^{cell}$' --record"
    nearest = min(recording.outcomes[cell], key=lambda recorded: len(differing_fields(outcome, recorded)))
    lines = [f"{cell} differs on {side}"]
    for name in differing_fields(outcome, nearest):
        for source, values in (("recorded", nearest), (side, outcome)):
            lines.append(f"  {name:11} {source:10} {json.dumps(asdict(values)[name])}")
    return "\n".join(lines)


def compare(recording, sides, cells, **options):
    """Print each difference, and return the number of runs that differ."""
    differences = []
    for side in sides:

        def report(cell, outcome, side=side):
            if text := difference(recording, side, cell, outcome):
                differences.append(cell)
                click.echo(text)

        before = len(differences)
        run_cells(side, cells, report, **options)
        agreeing = len(cells) - (len(differences) - before)
        click.echo(f"{side}: {agreeing} of {len(cells)} cells agree with the recording")
    return len(differences)


def with_new_operations(recording):
    """Find the points of the operations that the recording lacks."""
    if missing := [name for name in OPERATIONS if name not in recording.baselines]:
        recording.baselines.update(baselines("ClickHouse", missing))
    return recording


def record(recording, cells, **options):
    """Add ClickHouse's outcomes to the recording. A cell keeps its earlier outcomes, so repeats show its races."""
    lock = threading.Lock()

    def report(cell, outcome):
        with lock:
            if cell in recording.outcomes and (text := difference(recording, "ClickHouse", cell, outcome)):
                click.echo(text)
            recording.add(cell, outcome)

    try:
        run_cells("ClickHouse", cells, report, **options)
    finally:
        recording.write()
    click.echo(f"Recorded {len(cells)} cells in {PATH}")


def reproduce(defect, side):
    click.echo(f"-- {defect} on {side}")
    with temporary_cluster(side, replicas=3) as cluster:
        DEFECTS[defect](Script(cluster, "defect", click.echo))


def search(side, pattern, first_seed, count, seconds, jobs):
    """Print each case with a symptom, and return the number of those that no single fault of the operation shows."""
    recording = Recording.read()
    operations = [name for name in recording.baselines if re.search(pattern, name) and pairs.is_searched(name)]
    if not operations:
        raise click.UsageError(
            f"No operation matches {pattern}. With --search, it selects among: {', '.join(OPERATIONS)}."
        )
    seeds = itertools.islice(itertools.count(first_seed), count)
    results, new = [], []

    def report(case, result):
        results.append(result)
        if result.symptoms:
            is_new = not result.symptoms <= pairs.known_symptoms(recording, case.operation)
            if is_new:
                new.append(case)
            click.echo(f"{case}\n  {'NEW' if is_new else 'as after one fault'}: {result}")

    cases = (pairs.Case.generated(seed, operations, recording) for seed in seeds)
    pairs.run_cases(side, cases, recording, report, seconds, jobs)
    both = sum(result.faults == 2 for result in results)
    found = sum(bool(result.symptoms) for result in results)
    click.echo(f"{side}: {len(results)} cases, both faults fired in {both}, {found} with a symptom, {len(new)} new")
    return len(new)


def read_recording():
    return Recording.read() if PATH.exists() else Recording()
