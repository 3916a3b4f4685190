"""The command `scripts/mutants`."""

from __future__ import annotations

from collections import Counter
from fnmatch import fnmatchcase
from functools import partial
from multiprocessing.pool import ThreadPool

import click

from benchmarks.postgres_server import postgres_binaries
from tests.mutants.detection import DETECTED, Result, detect
from tests.mutants.ingest import INGEST_MUTANTS
from tests.mutants.mutant import IngestMutant, InvalidMutant, Mutant, ProtocolMutant, protocol_mutants


@click.command()
@click.argument("names", nargs=-1)
@click.option("--first-seed", type=click.IntRange(0), default=1, show_default=True, help="Start at this seed.")
@click.option("--seeds", type=click.IntRange(1), default=500, show_default=True, help="Seeds to try per mutant.")
@click.option(
    "--seconds", type=click.IntRange(1, 86_400), default=3600, show_default=True, help="Time limit per mutant."
)
@click.option("--jobs", type=click.IntRange(1), default=2, show_default=True, help="Mutants to run at a time.")
@click.option("--pin", is_flag=True, help="Write each detecting seed into its mutant's file, for CI to replay.")
@click.option("--list", "only_list", is_flag=True, help="List the mutants and what must detect them.")
def main(
    names: tuple[str, ...], first_seed: int, seeds: int, seconds: int, jobs: int, pin: bool, only_list: bool
) -> None:
    """Check that each mutant is detected by its expected invariant or tests.

    NAMES are names or shell patterns; the default is all mutants. The exit code is 0 only if all were detected.
    """
    try:
        mutants = [*protocol_mutants(), *INGEST_MUTANTS]
    except InvalidMutant as problem:
        raise click.ClickException(str(problem)) from None
    for name in names:
        if not any(fnmatchcase(mutant.name, name) for mutant in mutants):
            raise click.UsageError(f"No mutant matches {name!r}. Use --list to see their names.")
    if names:
        mutants = [mutant for mutant in mutants if any(fnmatchcase(mutant.name, name) for name in names)]
    if only_list:
        for mutant in mutants:
            click.echo(f"{mutant.name}\t{_expected(mutant)}")
        return
    counts: Counter[str] = Counter()
    search = partial(_search, seeds=range(first_seed, first_seed + seeds), seconds=seconds)
    with ThreadPool(jobs) as pool:  # each thread only waits for a process
        for mutant, result in pool.imap_unordered(search, mutants):
            counts[result.status] += 1
            click.echo(f"{result.status:8} {mutant.name}: {result.detail}")
            if pin and isinstance(mutant, ProtocolMutant) and result.seed is not None:
                mutant.pin(result.seed)
    click.echo(", ".join(f"{count} {status}" for status, count in counts.items()))
    raise SystemExit(int(counts[DETECTED] != counts.total()))


def _search(mutant: Mutant, seeds: range, seconds: int) -> tuple[Mutant, Result]:
    if isinstance(mutant, IngestMutant) and mutant.needs_postgres and postgres_binaries() is None:
        return mutant, Result("skipped", "PostgreSQL is not installed; run scripts/peers postgres")
    return mutant, detect(mutant, seeds, seconds)


def _expected(mutant: Mutant) -> str:
    if isinstance(mutant, IngestMutant):
        return mutant.tests
    # Imported late: a worker process imports this module before it installs its patches.
    import clickhouse_sim.simulation.reports.verdict  # noqa: F401  (declares the invariants)

    return f"{mutant.invariant}\t{mutant.description}"


if __name__ == "__main__":
    main(prog_name="scripts/mutants")
