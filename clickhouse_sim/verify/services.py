"""Say in the report which other services the program used, and why any of them was not faulted."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator

from clickhouse_sim.verify.history.observation import Observation
from clickhouse_sim.verify.options import BadOptions, Options
from clickhouse_sim.verify.plan.table import Plan
from clickhouse_sim.verify.report import Cause, Report, Service
from clickhouse_sim.verify.run.search.tasks import Result
from clickhouse_sim.verify.run.services.choice import parse_source


def check_sources(options: Options, clean: Observation) -> None:
    """Raise BadOptions if `--source` names a service that the program does not use.

    With `=off`, that matters only if another would be faulted, which may be the one that the user meant to protect.
    """
    used = clean.history.traffic.services
    for source in map(parse_source, options.sources):
        if (source.is_faulted or not all(used.values())) and not any(map(source.is_named, used)):
            others = f"Choose from {', '.join(used)}, or omit it" if used else "Omit it"
            raise BadOptions(f"--source {source.name}: verify saw no connection to it. {others}")


def services_of(
    plan: Plan, clean_runs: Iterable[Observation], results: Collection[Result], why_unwatched: str
) -> Iterator[Service]:
    """A service counts as faulted only if a fault has fired at it."""
    obstacles: dict[str, str] = {}
    for run in clean_runs:
        obstacles |= run.history.traffic.services
    usual = set(obstacles)
    for result in results:
        obstacles |= result.services
    faulted = {name for result in results for name in result.faulted_services}
    answering = {name for result in results for name in result.answering_services}
    for name, obstacle in obstacles.items():
        if name in faulted:
            yield Service(name, True, error_responses=name in answering)
        elif obstacle or why_unwatched:
            yield Service(name, False, obstacle or why_unwatched)
        elif name not in usual:
            yield Service(name, False, "the program uses it only after a fault")
        elif name not in plan.turns.services:
            yield Service(name, False, "the program does not use it in every run")
        else:
            yield Service(name, False, "none of its own faults has run")


def service_gaps(options: Options, report: Report) -> Iterator[Cause]:
    """Yield a gap if the program has used services that verify could not see."""
    if report.why_unwatched:
        why = f"verify could not fault the program's other services, because {report.why_unwatched}."
        yield Cause("unwatched", why, "Verify it where it can be watched.")
