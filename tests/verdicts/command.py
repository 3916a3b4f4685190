"""The command `scripts/verdicts`."""

from __future__ import annotations

import json
from collections import Counter
from concurrent.futures import ProcessPoolExecutor, as_completed
from dataclasses import asdict
from itertools import islice
from multiprocessing import get_context
from pathlib import Path

import click

from clickhouse_sim.terminal.garbage import collect_less_often
from tests.verdicts.generator import Loader, loaders
from tests.verdicts.measurement import Outcome, Result, measure


@click.command()
@click.argument("names", nargs=-1)
@click.option("--loaders", "count", type=click.IntRange(1), default=200, show_default=True, help="How many.")
@click.option("--seed", type=int, default=0, show_default=True, help="Chooses the loaders and the schedules.")
@click.option(
    "--explore", type=click.IntRange(0), default=30, show_default=True, help="Schedules for a loader that passes."
)
@click.option("--jobs", type=click.IntRange(1), default=2, show_default=True, help="Worker processes.")
@click.option(
    "--results",
    type=click.Path(dir_okay=False, path_type=Path),
    help="Append each result to this file as JSON, and skip the loaders that it has.",
)
def main(names: tuple[str, ...], count: int, seed: int, explore: int, jobs: int, results: Path | None) -> None:
    """Count the false passes and false alarms of chsim verify on generated loaders.

    NAMES, as printed, select loaders in place of the generated ones. The exit code is 1 if a verdict is false.
    """
    try:
        chosen = [*map(Loader.named, names)] or list(islice(loaders(seed), count))
    except ValueError as problem:
        raise click.UsageError(str(problem)) from None
    lines = results.read_text().splitlines() if results and results.exists() else []
    done = {each.loader: each for each in (Result(**json.loads(line)) for line in lines)}
    pool = ProcessPoolExecutor(jobs, mp_context=get_context("spawn"), initializer=collect_less_often)
    try:
        for future in as_completed(
            [pool.submit(measure, each, explore, seed) for each in chosen if each.name not in done]
        ):
            result = future.result()
            done[result.loader] = result
            click.echo(f"{result.outcome:12} {result.loader}" + f": {result.run}, {result.cause}" * bool(result.run))
            if result.outcome in (Outcome.FALSE_PASS, Outcome.FALSE_ALARM, Outcome.RACE, Outcome.INCONCLUSIVE):
                click.echo(f"{'':12} {result.detail}")
            if results:
                with results.open("a") as file:
                    file.write(json.dumps(asdict(result)) + "\n")
    finally:
        pool.shutdown(cancel_futures=True)
    raise SystemExit(_summarize([done[each.name] for each in chosen]))


def _summarize(results: list[Result]) -> int:
    """Print the totals, and return the exit code."""
    outcomes = Counter(each.outcome for each in results)
    causes = Counter(each.cause for each in results if each.outcome == Outcome.TRUE_ALARM)
    several = sum(each.outcome == Outcome.TRUE_PASS and bool(each.run) for each in results)
    safe, runs = sum(each.is_safe for each in results), sum(each.runs for each in results)
    click.echo(f"\n{len(results)} loaders, {safe} safe by construction, {runs:,} runs")
    for outcome in Outcome:
        click.echo(f"{outcomes[outcome]:5} {outcome}")
    click.echo(f"True passes that fail with several faults: {several}")
    click.echo(f"Causes of true alarms: {', '.join(f'{kind} {number}' for kind, number in causes.most_common())}")
    return int(outcomes[Outcome.FALSE_PASS] + outcomes[Outcome.FALSE_ALARM] > 0)


if __name__ == "__main__":
    main(prog_name="scripts/verdicts")
