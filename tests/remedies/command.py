"""The command `scripts/remedies`."""

from __future__ import annotations

import traceback
from collections import Counter
from collections.abc import Sequence
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from multiprocessing import get_context

import click

from tests.remedies.acts import ACTS
from tests.remedies.console import SOURCES
from tests.remedies.loop import FIRST_INCIDENTS, play
from tests.remedies.outcomes import Outcome, Result
from tests.remedies.variations import NONE, SECOND_INCIDENTS, Options


def _switch(name: str, text: str):
    return click.option(f"--{name}/--no-{name}", default=None, help=text)


@click.command()
@click.argument("chosen", metavar="[SEEDS]...", nargs=-1, type=int)
@click.option("--seeds", "count", type=click.IntRange(1), default=100, show_default=True, help="How many.")
@click.option("--first", type=int, default=1, show_default=True, help="The first seed.")
@click.option("--jobs", type=click.IntRange(1), default=2, show_default=True, help="Processes.")
@click.option("--source", type=click.Choice(SOURCES), help="Read every cluster in this way.")
@click.option("--incident", type=click.Choice([*FIRST_INCIDENTS, NONE]), help="Cause this one; none: common faults.")
@click.option("--second", type=click.Choice([*SECOND_INCIDENTS, NONE]), help="The incident after the first.")
@click.option("--act", type=click.Choice([*ACTS, NONE]), help="What the operator does before running check.")
@_switch("cleaned", "Empty detached/ before the second incident.")
@_switch("equal-rows", "Insert separate events with equal values.")
@_switch("detach", "Detach a partition on purpose before the faults.")
@_switch("repeat", "The operator repeats steps.")
@_switch("halfway", "The operator stops halfway through the first plan.")
@_switch("thorough", "Try every alternative, compare the rehearsals, and check after every step.")
@click.option("--plain", is_flag=True, help="Draw no second incident, act, equal rows, DETACH or repeat.")
def main(
    chosen: tuple[int, ...], count: int, first: int, jobs: int, source: str | None, incident: str | None, **given
) -> None:
    """Cause lasting faults in the simulator, follow what chsim check prints, and judge the result.

    The seed decides what no option gives. SEEDS are run in place of a range, and print every finding and step. The
    exit code is 1 if a result is wrong.
    """
    results = []
    run = partial(_play, source=source, incident=incident, options=Options(**given))
    with ProcessPoolExecutor(jobs, get_context("spawn")) as pool:
        for result in pool.map(run, chosen or range(first, first + count)):
            results.append(result)
            if chosen:
                click.echo("\n".join(result.log))
            scenario = ", ".join(result.faults) + "".join(f" [{name}]" for name in result.variations)
            click.echo(f"seed {result.seed}: {result.outcome}: {scenario} {result.reason}".rstrip())
    _summarize(results)
    raise SystemExit(int(any(result.outcome.is_wrong for result in results)))


def _play(seed: int, source: str | None, incident: str | None, options: Options) -> Result:
    """An exception in the inspector or the model makes one seed wrong, and the others still run."""
    try:
        return play(seed, source, incident, options)
    except Exception as error:
        return Result(seed, outcome=Outcome.OTHER_WRONG, reason=f"error: {error!r}", log=[traceback.format_exc()])


def _summarize(results: Sequence[Result]) -> None:
    outcomes = Counter(result.outcome for result in results)
    for outcome in reversed(Outcome):
        click.echo(f"{outcomes[outcome]:5} {outcome}")
    rules = Counter(result.reason.partition(":")[0] for result in results if result.outcome is Outcome.OTHER_WRONG)
    if rules:
        click.echo(f"Other wrong: {_listed(rules)}.")
    cured = outcomes[Outcome.CURED]
    with_facts = cured + sum(result.outcome is Outcome.NEEDS_FACT and result.is_clean for result in results)
    click.echo(f"Cured by first choices: {cured / len(results):.1%}. With facts: {with_facts / len(results):.1%}.")
    whole = sum(result.outcome is Outcome.NEEDS_FACT and not result.needs_fact_for_rows for result in results)
    click.echo(f"In {whole} of those that need a fact, first choices left only copies in detached/ to confirm.")
    varied = Counter(name for result in results for name in {each.partition(":")[0] for each in result.variations})
    click.echo(f"Variations: {_listed(varied)}.")
    click.echo(f"Rehearsals: {_listed(Counter(verdict for result in results for verdict in result.rehearsals))}.")
    safe = sum(result.safe_rehearsals for result in results)
    alternatives = sum(result.tried_alternatives for result in results)
    click.echo(f"{safe} rehearsals said safe. {alternatives} alternatives were tried against their risks.")


def _listed(counts: Counter[str]) -> str:
    return ", ".join(f"{number} {name}" for name, number in counts.most_common()) or "none"


if __name__ == "__main__":
    main(prog_name="scripts/remedies")
