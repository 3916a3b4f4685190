"""Compare what `rehearse` predicts for the first round of remedies with what their execution did."""

from __future__ import annotations

from dataclasses import dataclass

from clickhouse_sim.inspector.diagnosis.diagnosis import Diagnosis
from clickhouse_sim.inspector.sources.snapshot import Snapshot
from clickhouse_sim.rehearsal.database import DatabaseRehearsal
from clickhouse_sim.rehearsal.rehearsal import Verdict
from clickhouse_sim.rehearsal.table import rehearsals_of
from tests.remedies.console import Console
from tests.remedies.deployment import IN_DATABASE, TABLE, Deployment
from tests.remedies.inventory import Harm
from tests.remedies.judge import defects
from tests.remedies.outcomes import Outcome, Result, Wrong
from tests.remedies.trials import harms_of


@dataclass(frozen=True)
class Round:
    """The state before the steps, and the tables that were unwell, had lost rows or were `reported` after them."""

    snapshot: Snapshot
    unwell: set[tuple[str, str]]
    destroyed: set[tuple[str, str]]
    has_failing_mutation: bool
    reported: set[str]
    harms: dict[str, list[Harm]]  # of the steps that `rehearse` proposes, by the path of the table or database


async def harms_of_proposals(cluster: Deployment, console: Console, snapshot: Snapshot) -> dict[str, list[Harm]]:
    diagnosis = Diagnosis(snapshot)
    tables = (found for found in rehearsals_of(diagnosis) if found.waits.table.table_name in cluster.judged)
    proposals = {rehearsal.waits.table.path: rehearsal.proposed_steps() for rehearsal in tables}
    proposals |= {found.path: DatabaseRehearsal(diagnosis, found).proposed_steps() for found in diagnosis.databases}
    return {path: await harms_of(cluster, console, steps) for path, steps in proposals.items() if steps}


async def record_round(
    cluster: Deployment, console: Console, snapshot: Snapshot, harms: dict[str, list[Harm]]
) -> Round:
    """Call it after the steps. `snapshot` and `harms` are from before them."""
    found = [defect for defect in await defects(cluster, probes=False) if defect.table]
    unwell = {(".".join(defect.table), defect.server) for defect in found}
    tables = ((table, name) for table in cluster.judged for name in cluster.replicas)
    destroyed = {(".".join(table), name) for table, name in tables if cluster.rows_of(table, name).destroyed}
    reported = {item.zookeeper_path for finding in await console.check() for item in (finding, *finding.also)}
    return Round(snapshot, unwell, destroyed, bool(cluster.failing_mutations), reported, harms)


def _require_no_harm(path: str, harms: list[Harm], result: Result) -> None:
    result.safe_rehearsals += 1
    if harms:
        raise Wrong(Outcome.OTHER_WRONG, f"false safe: the rehearsed steps for {path} cause {harms}")


def compare_rehearsals(first: Round, result: Result) -> None:
    """A rehearsal may give no verdict, but not one that the execution of the same remedy contradicts.

    Its cure is conditional on the pending mutations, as it says. Its steps can be a part of what `check` prints. The
    judge does not follow the rows of views.
    """
    diagnosis = Diagnosis(first.snapshot)
    for rehearsal in rehearsals_of(diagnosis):
        if steps := rehearsal.proposed_steps():
            table = rehearsal.waits.table
            places = {(table.name, replica.name) for replica in table.replicas}
            report = rehearsal.run(steps, 1)
            result.log.append(f"rehearsal of {table.path}: {report.verdict} {report.reasons} {report.with_steps}")
            result.rehearsals.append(report.verdict)
            if report.safety.is_safe:
                harms = [harm for harm in first.harms.get(table.path, ()) if harm.table in (table.table_name, None)]
                _require_no_harm(table.path, harms, result)
            is_partial = not all(found.steps for found in rehearsal.findings if not found.cause)
            is_conditional = bool(
                report.with_steps and report.with_steps.untried_mutations and first.has_failing_mutation
            )
            is_contradicted = {
                Verdict.CURED: places & first.unwell and not is_conditional,
                Verdict.NOT_CURED: not (places & first.unwell or table.path in first.reported or is_partial),
                Verdict.HARMFUL: not places & (first.destroyed | first.unwell),
            }
            if is_contradicted.get(report.verdict) and table.table_name in (TABLE, IN_DATABASE):
                reason = f"rehearsal: {report.verdict} for {table.path}, but the unwell are {sorted(first.unwell)}"
                raise Wrong(Outcome.OTHER_WRONG, reason)
    for database in diagnosis.databases:
        rehearsal = DatabaseRehearsal(diagnosis, database)
        if steps := rehearsal.proposed_steps():
            report = rehearsal.run(steps, 1)
            result.rehearsals.append(verdict := report.verdict)
            if report.safety.is_safe:
                _require_no_harm(database.path, first.harms[database.path], result)
            if verdict is Verdict.HARMFUL or (verdict is Verdict.NOT_CURED and not first.unwell):
                raise Wrong(Outcome.OTHER_WRONG, f"rehearsal: {verdict} for the database, which was cured")
