"""`simulate`: deterministic simulation of the replica code with injected faults."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

import click
from click.core import ParameterSource

from clickhouse_sim.cli.commands.options import output_format

if TYPE_CHECKING:
    from clickhouse_sim.cli.output.render import Renderer

PLAN_NAMES = (
    "standard",
    "forgetful",
    "left-behind",
    "destructive",
    "changing-members",
    "tree-lost",
    "dropping",
    "quorums",
    "crowded",
    "merging",
    "restless",
    "keeper-timeouts",
    "impatient",
    "views",
    "changing-views",
    "plain",
    "mutating",
    "mutating-plain",
    "altering",
    "engines",
    "table-statements",
    "keeper-map",
    "ddl",
    "replicated-database",
    "part-moves",
    "sharded-inserts",
    "dedupe",
    "partition-log",
)
_ENDINGS = "Exit codes: 0 all invariants held, 1 invariant violated, 2 undecided, 3 no convergence after healing."
_ENDINGS_OF_REPLAY = (
    "Exit codes: that of the recorded run (see chsim simulate --help) if the replay is identical, otherwise 2."
)
_ENDINGS_OF_SHRINK = (
    "Exit codes: 1 or 3 like the recorded run, 0 if that run did not fail, 2 if the failure no longer reproduces."
)


class _Seeds(click.ParamType[range]):
    name = "first..last"

    def convert(self, value: str | range, param: click.Parameter | None, context: click.Context | None) -> range:
        if isinstance(value, range):
            return value
        first, dots, last = value.partition("..")
        if not (dots and first.isdecimal() and last.isdecimal()) or int(first) > int(last):
            self.fail(f"{value!r} is not a seed range. Use FIRST..LAST, for example 1..2000.", param, context)
        return range(int(first), int(last) + 1)


_run_argument = click.argument("run", type=click.Path(exists=True, file_okay=False, path_type=Path))
_runs_option = click.option(
    "--runs",
    type=click.Path(file_okay=False, path_type=Path),
    default=Path("runs"),
    show_default=True,
    help="Directory for recorded runs.",
)


@click.group(invoke_without_command=True, epilog=_ENDINGS)
@click.option("--seed", type=click.IntRange(0), help="Run and record one simulation.")
@click.option("--seeds", type=_Seeds(), help="Run a range of seeds and record those that fail.")
@click.option(
    "--scenario",
    type=click.Path(path_type=Path),
    metavar="FILE|LESSON",
    help="Run a scenario file, or a lesson of chsim play. A file's transcript must match its .golden file, if any.",
)
@click.option("--accept", is_flag=True, help="Save the scenario's transcript as its .golden file.")
@click.option(
    "--jobs", type=click.IntRange(1, 256), default=1, show_default=True, help="Number of processes for --seeds."
)
@click.option(
    "--plan", type=click.Choice(PLAN_NAMES), default="standard", show_default=True, help="Workload and fault profile."
)
@_runs_option
@output_format
@click.pass_context
def simulate(
    context: click.Context,
    seed: int | None,
    seeds: range | None,
    scenario: Path | None,
    accept: bool,
    jobs: int,
    plan: str,
    runs: Path,
    renderer: Renderer,
) -> None:
    """Run the replica code under random faults and check invariants.

    \b
    chsim simulate --seed 42
    chsim simulate --seeds 1..2000 --jobs 2
    chsim simulate --scenario lost-reply
    chsim simulate replay runs/latest
    chsim simulate shrink runs/latest
    """
    given = [name for name in context.params if context.get_parameter_source(name) is ParameterSource.COMMANDLINE]
    if context.invoked_subcommand is not None:
        if given:
            raise click.UsageError(f"Put the options after the subcommand {context.invoked_subcommand}.")
        return
    if [seed, seeds, scenario].count(None) != 2:
        raise click.UsageError("Specify exactly one of --seed, --seeds and --scenario, or use replay or shrink.")
    if "plan" in given and scenario is not None:
        raise click.UsageError("--plan cannot be used with --scenario. Use it with --seed or --seeds.")
    if accept and scenario is None:
        raise click.UsageError("--accept requires --scenario.")
    from clickhouse_sim.cli.actions import simulate as run_simulation

    if seed is not None:
        context.exit(run_simulation.one_seed(seed, plan, runs, renderer))
    if scenario is not None:
        context.exit(run_simulation.scenario(scenario, accept, runs))
    assert seeds is not None
    context.exit(run_simulation.many_seeds(seeds, plan, jobs, runs, renderer))


@simulate.command(epilog=_ENDINGS_OF_REPLAY)
@_run_argument
@output_format
@click.pass_context
def replay(context: click.Context, run: Path, renderer: Renderer) -> None:
    """Replay a recorded run and check that the result is identical.

    If the code has changed and the runs diverge, the first differing event is shown.

    \b
    chsim simulate replay runs/latest
    """
    from clickhouse_sim.cli.actions import simulate as run_simulation

    context.exit(run_simulation.replay(run, renderer))


@simulate.command(epilog=_ENDINGS_OF_SHRINK)
@_run_argument
@click.option(
    "--histories", type=click.IntRange(1), default=400, show_default=True, help="Maximum number of simulations."
)
@_runs_option
@output_format
@click.pass_context
def shrink(context: click.Context, run: Path, histories: int, runs: Path, renderer: Renderer) -> None:
    """Reduce a failed run to a simpler one with the same failure, and record it.

    \b
    chsim simulate shrink runs/latest
    """
    from clickhouse_sim.cli.actions import simulate as run_simulation

    context.exit(run_simulation.shrink(run, histories, runs, renderer))
