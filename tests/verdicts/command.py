"""The command `scripts/verdicts`."""

from __future__ import annotations

import json
from collections import Counter
from concurrent.futures import ThreadPoolExecutor, as_completed
from dataclasses import asdict
from itertools import islice
from pathlib import Path

import click

from tests.verdicts.case import Case
from tests.verdicts.generator import generate
from tests.verdicts.measurement import OUTCOMES, SCHEMAS, NoVerdict, Outcome, Result, measure, repeat_command
from tests.verdicts.reference import Judgement, Truth, judge
from tests.verdicts.sources import generator as source_generator
from tests.verdicts.sources.case import SourceCase


@click.command()
@click.argument("names", nargs=-1)
@click.option("--sources", is_flag=True, help="Use the loaders that read Redis, PostgreSQL or an HTTP API.")
@click.option("--loaders", "count", type=click.IntRange(1), help="How many. Default: 300, or 80 with --sources.")
@click.option("--skip", type=click.IntRange(0), default=0, help="Begin after this many generated loaders.")
@click.option("--seed", type=int, default=0, show_default=True, help="Chooses the loaders.")
@click.option("--jobs", type=click.IntRange(1), default=2, show_default=True, help="Verifications at once.")
@click.option(
    "--results",
    type=click.Path(dir_okay=False, path_type=Path),
    help="Append each result to this file as JSON, and do not verify the loaders that it has.",
)
def main(
    names: tuple[str, ...], sources: bool, count: int | None, skip: int, seed: int, jobs: int, results: Path | None
) -> None:
    """Count the false passes, false alarms and gaps of chsim verify on generated loaders.

    NAMES, as printed, select loaders in place of the generated ones. The exit code is 1 if a verdict is false or
    missing.
    """
    try:
        named = [_judged(name, sources) for name in names]
    except ValueError as problem:
        raise click.UsageError(str(problem)) from None
    stored = _read(results) if results else {}
    if named:
        chosen = named
    elif sources:
        chosen = islice(source_generator.generate(seed), skip, skip + (count or source_generator.COUNT))
    else:
        chosen = islice(generate(seed), skip, skip + (count or 300))

    measured: list[tuple[Case | SourceCase, Judgement, Result]] = []
    pending, missing = {}, 0
    pool = ThreadPoolExecutor(jobs)
    try:
        for case, judgement in chosen:
            if case.name in stored:
                measured.append((case, judgement, stored[case.name]))
                _print(*measured[-1])
            else:
                pending[pool.submit(measure, case, SCHEMAS)] = case, judgement
        for future in as_completed(pending):
            case, judgement = pending[future]
            try:
                result = future.result()
            except NoVerdict as problem:
                missing += 1
                click.echo(f"no verdict: {case.name}\n    {problem}")
                continue
            if results:
                with results.open("a") as file:
                    file.write(json.dumps(asdict(result)) + "\n")
            measured.append((case, judgement, result))
            _print(case, judgement, result)
    finally:
        pool.shutdown(cancel_futures=True)
    outcomes = _summarize(measured)
    if missing:
        click.echo(f"{missing:5} without a verdict")
    raise SystemExit(int(missing + outcomes[Outcome.FALSE_PASS] + outcomes[Outcome.FALSE_ALARM] > 0))


def _judged(name: str, has_source: bool) -> tuple[Case | SourceCase, Judgement]:
    if has_source:
        case = source_generator.case_named(name)
        return case, case.judgement
    case = Case.named(name)
    return case, judge(case)


def _read(path: Path) -> dict[str, Result]:
    try:
        with path.open("a+") as file:  # fails now if results cannot be appended later
            file.seek(0)
            return {each.loader: each for each in (Result(**json.loads(line)) for line in file)}
    except (OSError, TypeError, ValueError) as problem:
        raise click.UsageError(f"Cannot use {path} for results: {problem}. Name another file.") from None


def _print(case: Case | SourceCase, judgement: Judgement, result: Result) -> None:
    outcome = OUTCOMES[judgement.truth][result.exit_code]
    facts = f"truth {judgement.truth}, verdict {result.verdict or 'not recorded'}"
    if result.causes:
        facts += f", cause {' and '.join(result.causes)}"
    click.echo(f"{outcome}: {case.name} ({result.runs} runs, {result.seconds:.0f} s; {facts})")
    if outcome not in (Outcome.TRUE_PASS, Outcome.TRUE_ALARM):
        causes = ", ".join(f"{kind} ({fault})" for kind, fault in result.causes.items())
        model, verify = f"{judgement.truth}", f"exit code {result.exit_code}"
        if judgement.witness:
            model += f"; {judgement.witness}"
        elif judgement.gives_up:
            model += "; it can exit with an error at an insert"
        if causes:
            verify += f"; {causes}"
        click.echo(f"    model:  {model}")
        click.echo(f"    verify: {verify}")
        click.echo(f"    repeat: {repeat_command(case, SCHEMAS)}")


def _summarize(measured: list[tuple[Case | SourceCase, Judgement, Result]]) -> Counter[Outcome]:
    outcomes: Counter[Outcome] = Counter()
    safe = runs = gave_up = 0
    for case, judgement, result in measured:
        outcome = OUTCOMES[judgement.truth][result.exit_code]
        outcomes[outcome] += 1
        safe += judgement.truth is Truth.SAFE
        runs += result.runs
        gave_up += outcome is Outcome.SAFE_GAP and judgement.gives_up and case.parts["restart"] == "no"
    warm = sum(result.is_warm for _, _, result in measured)
    click.echo(f"\n{len(measured)} loaders, {safe} safe, {warm} with warm starts, {runs:,} runs.")
    click.echo("Repeat one with scripts/verdicts [--sources] NAME.")
    for outcome in Outcome:
        line = f"{outcomes[outcome]:5} {outcome}"
        if outcome is Outcome.SAFE_GAP and gave_up > 0:
            line += f", of which {gave_up} can give up at an insert without --restart"
        click.echo(line)
    return outcomes


if __name__ == "__main__":
    main(prog_name="scripts/verdicts")
