"""What a report says beside its cells.

| verify knows                                                  | The report has |
|---------------------------------------------------------------|----------------|
| A sign of a fault in this program, or an untested part of it  | A gap          |
| A fact about this verification that leaves no doubt           | A note         |
| Something that no run can show, for any program               | An assumption  |

The assumptions differ only with the deployment and the options.
`Baseline.gaps` has the gaps of the runs without faults.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Iterator, Sequence

from clickhouse_sim.verify.history.observation import Observation
from clickhouse_sim.verify.history.schedule import long_delay, long_outage_attempts, long_outage_seconds
from clickhouse_sim.verify.judge.releases import RELEASE_GAP
from clickhouse_sim.verify.options import Options
from clickhouse_sim.verify.report import Cause
from clickhouse_sim.verify.search.tasks import Result
from replica.definition.metadata.releases import OLDEST
from replica.protocol.plurals import counted, listed
from replica.protocol.topology import Topology

ASSUMPTIONS = (
    "a retry comes while ClickHouse remembers the insert (--faults late-retry)",
    "no server loses its disk or power (--faults lost-disk), and no source loses what it has confirmed",
    "a late request ends by the end of its retry (--faults overtaken-request)",
    "other input, other timing and other combinations of faults end like these (--explore)",
    "a loop handles an error alike in every round, so that samples stand for the rest (--exhaustive)",
    "the program's timers fire within the waits of a run (--linger, --outage-seconds)",
    "a program that keeps no progress is never killed (--restart)",
)
"""In order of importance: a short report shows only the first ones."""


def assumptions(
    options: Options, topology: Topology, version: str, results: Collection[Result], live_tables: Sequence[str]
) -> Iterator[str]:
    """Yield the deployment, the length of the long faults, the `ASSUMPTIONS`, and what the options add to them."""
    servers = counted(sum(len(shard.replicas) for shard in topology.shards), "server")
    if not (options.against or options.clickhouse_version or RELEASE_GAP in options.accept):
        version = f"{OLDEST} to {version}"
    release = f"ClickHouse {version} {'as configured' if options.against else 'defaults'}"
    if options.deployment != "default":
        release += f"; deployment {options.deployment}"
    routing = f"{options.routing} routing"
    if reason := next((result.no_failover for result in results if result.no_failover), ""):
        routing = f"no failover, because {reason}"
    writer = f"a live writer on {listed(live_tables)}" if live_tables else "no live writer"
    yield f"{release}; {routing}; {servers} in {counted(len(topology.shards), 'shard')}; {writer}"
    if live_tables:
        yield "other clients write rows like the live ones, and retry a failed insert without duplicates (--live)"
    outage = f"{long_outage_attempts(options)} attempts or {long_outage_seconds(options):g} s"
    yield f"no outage lasts over {outage}, and no client timeout is over {long_delay(options):g} s"
    yield from ASSUMPTIONS
    if options.migration and options.restart is None:
        yield "a failed statement has ended before the file is applied again (--restart)"
    if options.against:
        yield "no server crashes, and no replica exists besides those of --against"
    if options.deployment == "cloud":
        yield "ClickHouse Cloud behaves as documented; its own storage engine did not run"
    if options.tables:
        yield "the tables outside --tables do not matter"


def gaps_of_tasks(results: Collection[Result]) -> list[Cause]:
    """Return the gaps that runs with faults have shown for the whole program, each once."""
    gaps = list(dict.fromkeys(gap for result in results for gap in result.gaps))
    if ended_lag := next((result.ended_lag for result in results if result.ended_lag), None):
        gaps.append(ended_lag)
    release_gap = next((result.patience.release_gap for result in results if result.patience.release_gap), None)
    if release_gap and not any(result.is_wrong for result in results):
        gaps.append(release_gap)
    return gaps


def notes_of_baseline(options: Options, clean: Observation) -> Iterator[str]:
    if not options.against and _has_unused_replicas(clean):
        yield (
            "The program writes to no replicated table, so none of its rows can be stale. For one server, use "
            "--replicas 1. For ClickHouse Cloud, which replicates such tables, use --deployment cloud."
        )
    if clean.tables.without_effect:
        yield f"These declarations have no effect: {listed(clean.tables.without_effect)}."


def notes_of_tasks(results: Collection[Result], seconds_for_plan: float) -> Iterator[str]:
    """`seconds_for_plan` is 0 unless the plan did not fit into the budget."""
    yield from dict.fromkeys(note for result in results for note in result.notes)
    if scratch := list(dict.fromkeys(table for result in results for table in result.scratch)):
        yield f"Scratch tables were left behind and not compared: {listed(scratch)}."
    if seconds_for_plan:
        yield f"The whole plan needs about {math.ceil(seconds_for_plan / 60 + 0.5)} min."


def _has_unused_replicas(clean: Observation) -> bool:
    if not clean.has_replicas or clean.topology.configured.has_replicated_default or clean.tables.distributed:
        return False
    has_only_local_inserts = bool(clean.attempts) and not any(attempt.paths for attempt in clean.attempts)
    return has_only_local_inserts or not clean.has_replicated_table
