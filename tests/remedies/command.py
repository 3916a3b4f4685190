"""The command `scripts/remedies`."""

from __future__ import annotations

from collections import Counter
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from multiprocessing import get_context

import click

from tests.remedies.console import SOURCES
from tests.remedies.incidents import INCIDENTS
from tests.remedies.loop import NO_INCIDENT, Outcome, play


@click.command()
@click.argument("chosen", metavar="[SEEDS]...", nargs=-1, type=int)
@click.option("--seeds", "count", type=click.IntRange(1), default=100, show_default=True, help="How many.")
@click.option("--first", type=int, default=1, show_default=True, help="The first seed.")
@click.option("--jobs", type=click.IntRange(1), default=2, show_default=True, help="Processes.")
@click.option("--source", type=click.Choice(SOURCES), help="Read every cluster in this way.")
@click.option("--incident", type=click.Choice([*INCIDENTS, NO_INCIDENT]), help="Cause this one; none: common faults.")
def main(
    chosen: tuple[int, ...], count: int, first: int, jobs: int, source: str | None, incident: str | None
) -> None:
    """Cause lasting faults in the simulator, follow what chsim check prints, and judge the result.

    SEEDS are run in place of a range, and print every finding and step. The exit code is 1 if a result is wrong.
    """
    outcomes: Counter[Outcome] = Counter()
    rehearsals: Counter[str] = Counter()
    safe = alternatives = 0
    with ProcessPoolExecutor(jobs, get_context("spawn")) as pool:
        for result in pool.map(
            partial(play, source=source, incident=incident), chosen or range(first, first + count)
        ):
            outcomes[result.outcome] += 1
            rehearsals.update(result.rehearsals)
            safe += result.safe_rehearsals
            alternatives += result.tried_alternatives
            if chosen:
                click.echo("\n".join(result.log))
            click.echo(f"seed {result.seed}: {result.outcome}: {', '.join(result.faults)} {result.reason}".rstrip())
    for outcome in Outcome:
        click.echo(f"{outcomes[outcome]:5} {outcome}")
    click.echo(f"Rehearsals: {', '.join(f'{number} {verdict}' for verdict, number in rehearsals.most_common())}.")
    click.echo(f"{safe} rehearsals said safe. {alternatives} alternatives were tried against their risks.")
    raise SystemExit(int(outcomes[Outcome.WRONG] > 0))


if __name__ == "__main__":
    main(prog_name="scripts/remedies")
