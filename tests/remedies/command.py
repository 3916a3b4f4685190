"""The command `scripts/remedies`."""

from __future__ import annotations

import traceback
from collections import Counter
from collections.abc import Sequence
from functools import partial

import click

from tests.remedies.acts import ACTS
from tests.remedies.console import SOURCES
from tests.remedies.finals import ENGINES
from tests.remedies.loop import FIRST_INCIDENTS, play
from tests.remedies.orders import SITUATIONS
from tests.remedies.outcomes import Outcome, Result
from tests.remedies.variations import NO_FAULT, NONE, SECOND_INCIDENTS, VIEWS, Options
from tests.remedies.workers import results_of


def _switch(name: str, text: str):
    return click.option(f"--{name}/--no-{name}", default=None, help=text)


@click.command()
@click.argument("chosen", metavar="[SEEDS]...", nargs=-1, type=int)
@click.option("--seeds", "count", type=click.IntRange(1), default=100, show_default=True, help="How many.")
@click.option("--first", type=int, default=1, show_default=True, help="The first seed.")
@click.option("--jobs", type=click.IntRange(1), default=2, show_default=True, help="Processes.")
@click.option("--limit", type=click.IntRange(1), default=300, show_default=True, help="Seconds for each seed.")
@click.option("--source", type=click.Choice(SOURCES), help="Read every cluster in this way.")
@click.option(
    "--incident",
    type=click.Choice([*FIRST_INCIDENTS, NONE, NO_FAULT]),
    help="Cause this one; none: common faults; no_fault: only what --orders causes.",
)
@click.option("--orders", type=click.Choice([*SITUATIONS, NONE]), help="What happens to a table of orders.")
@click.option("--engine", type=click.Choice(list(ENGINES)), help="The engine of that table.")
@click.option("--views", type=click.Choice([*VIEWS, NONE]), help="Further materialized views.")
@click.option("--second", type=click.Choice([*SECOND_INCIDENTS, NONE]), help="The incident after the first.")
@click.option("--act", type=click.Choice([*ACTS, NONE]), help="What the operator does before running check.")
@_switch("cleaned", "Empty detached/ before the second incident.")
@_switch("equal-rows", "Insert separate events with equal values.")
@_switch("detach", "Detach a partition on purpose before the faults.")
@_switch("repeat", "The operator repeats steps.")
@_switch("halfway", "The operator stops halfway through the first plan.")
@_switch("thorough", "Try every alternative, compare the rehearsals, and check after every step.")
@click.option(
    "--plain", is_flag=True, help="Draw no second incident, act, orders, views, equal rows, DETACH or repeat."
)
def main(
    chosen: tuple[int, ...],
    count: int,
    first: int,
    jobs: int,
    limit: int,
    source: str | None,
    incident: str | None,
    **given,
) -> None:
    """Cause lasting faults in the simulator, follow what chsim check prints, and judge the result.

    The seed decides what no option gives. SEEDS are run in place of a range, and print every finding and step. The
    exit code is 1 if a result is wrong.
    """
    if incident == NO_FAULT and given["orders"] in (None, NONE):
        raise click.UsageError(f"--incident {NO_FAULT} needs --orders.")
    results = []
    run = partial(_play, source=source, incident=incident, options=Options(**given))
    for result in results_of(run, chosen or range(first, first + count), jobs, limit):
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
    slowest = max(results, key=lambda result: result.seconds)
    mean = sum(result.seconds for result in results) / len(results)
    click.echo(f"A seed took {mean:.1f} s on average. The slowest, {slowest.seed}, took {slowest.seconds:.1f} s.")


def _listed(counts: Counter[str]) -> str:
    return ", ".join(f"{number} {name}" for name, number in counts.most_common()) or "none"


if __name__ == "__main__":
    main(prog_name="scripts/remedies")
