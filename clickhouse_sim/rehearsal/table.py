"""Rehearse an intervention on one replicated table, whose parts are replaced by placeholders.

A cure must hold whatever the snapshot does not show, so it is repeated with each such fact taken to be false.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass, field, replace

from clickhouse_sim.inspector.diagnosis.causes import Verdict as Wait
from clickhouse_sim.inspector.diagnosis.causes import replica_cause
from clickhouse_sim.inspector.diagnosis.diagnosis import Diagnosis
from clickhouse_sim.inspector.diagnosis.facts.rebuilt_queue import with_full_range
from clickhouse_sim.inspector.diagnosis.findings import Finding, Severity
from clickhouse_sim.inspector.diagnosis.recovery.restore_plans import Restore
from clickhouse_sim.inspector.diagnosis.remedies.steps import STARTS, Action, Step, Type
from clickhouse_sim.inspector.diagnosis.remedies.stops import STOP_KINDS
from clickhouse_sim.inspector.diagnosis.waits.explanations import explained_causes
from clickhouse_sim.inspector.diagnosis.waits.waits import Waits
from clickhouse_sim.inspector.model.entries import DecodedEntry, decode_part
from clickhouse_sim.inspector.model.shards import has_pinned_parts, unfinished_moves
from clickhouse_sim.inspector.model.table import Replica, Table
from clickhouse_sim.inspector.syntax import unquoted, words
from clickhouse_sim.rehearsal.blocks import inserts_with_reused_numbers
from clickhouse_sim.rehearsal.facts import Fact, Unknown
from clickhouse_sim.rehearsal.incident import Incident, name_in_model
from clickhouse_sim.rehearsal.intervention import Intervention
from clickhouse_sim.rehearsal.obstacles import hidden_stops
from clickhouse_sim.rehearsal.outcome import Outcome, diagnose, outcome_of
from clickhouse_sim.rehearsal.rehearsal import (
    NO_REMEDY,
    Operator,
    Rehearsal,
    Report,
    Verdict,
    worst_of,
)
from clickhouse_sim.rehearsal.safety import Safety, needs_runs, objections, typed
from clickhouse_sim.rehearsal.stage import PATIENCE_SECONDS, Stage
from clickhouse_sim.simulation.harness.recording import Recording
from clickhouse_sim.simulation.world.loop import run
from clickhouse_sim.simulation.world.tape import Tape
from coordinator.api import CoordinationError
from replica.api.errors import ClickHouseError
from replica.protocol.log_entry import EntryType
from replica.protocol.part_name import PartName
from replica.protocol.plurals import listed
from replica.protocol.znodes import checked_replica_name, checked_table_path

# Findings about sizes do not count as problems, because merges and cleanup change them in any run.
_SIZES = ("too-many-parts", "znode-growth")
# This finding reports earlier losses and never ends. A new loss shows in the rows.
_HISTORY = "parts-were-lost"
# Remedies leave copies in detached/, which look like lost rows to the inspector. The rehearsal counts the rows.
_LEFTOVERS = "rows-detached"
# These follow from waiting entries and mutations, which are compared one by one.
_CONSEQUENCES = ("mutation-stuck", "replica-lagging")
# The steps are not meant to cure these as well, but must not make them worse.
_SECOND_FAULTS = (Unknown.LOADED_PARTS, Unknown.REMAINING_PARTS)
_UNREGISTERED = ("znodes-missing", "table-missing")
# The model has one set of znodes, and servers whose macros match it.
_CONFIGURATIONS = {
    "table-not-replicated": "Some servers have a non-replicated table, and a rehearsal loads only replicated ones.",
    "replicas-on-different-paths": "The servers have the table at different paths, and a rehearsal loads only one.",
    "replicas-on-different-keepers": "The servers use different Keepers, and a rehearsal loads only one.",
    "macro-mismatch": "A server has a wrong macro, and a rehearsal does not load macros.",
}
_LATER_WORK = "Later work, such as a new merge, meets no other SYSTEM STOP. Run `chsim check` again."


@dataclass(slots=True)
class TableRun:
    """`failed_step` has the error of the step at which the intervention stopped."""

    seed: int
    outcome: Outcome
    failed_step: str
    assumptions: list[str]
    doubts: list[str]
    is_complete: bool  # false if the model could not execute the intervention, or has not reproduced the incident
    facts: list[Fact] = field(default_factory=list)
    may_remove_copies: bool = False
    untried_mutations: list[str] = field(default_factory=list)
    row_doubts: list[str] = field(default_factory=list)  # why the real rows may fare worse than the placeholders

    @property
    def is_harmless(self) -> bool:
        """Whether all steps ran, and left every intact row in the table once."""
        return self.is_complete and not (self.doubts or self.outcome.harms_rows)

    @property
    def verdict(self) -> Verdict:
        if not self.is_complete:
            return Verdict.NONE
        if self.outcome.lost or self.outcome.duplicated:
            return Verdict.HARMFUL
        if not self.outcome.is_cured:
            return Verdict.NOT_CURED
        return Verdict.NONE if self.doubts else Verdict.CURED


@dataclass(frozen=True, slots=True)
class OtherCase:
    """The worst run of a cure with one unknown fact taken to be false. The texts are those of `Fact.texts`.

    If the remedy has `other_steps` for this case, `other_run` is their worst run.
    """

    fact: Fact
    assumed: str
    otherwise: str
    query: str
    run: TableRun
    is_cured: bool
    other_steps: Sequence[Step] = ()
    other_run: TableRun | None = None


@dataclass(slots=True)
class TableReport(Report[TableRun]):
    """`confirmed` has a sentence for each fact that the user has settled."""

    other_cases: list[OtherCase] = field(default_factory=list)
    confirmed: list[str] = field(default_factory=list)


class TableRehearsal(Rehearsal[TableReport]):
    """`overview` is the diagnosis of everything that the user selected, of which this table may be a part."""

    def __init__(self, waits: Waits, findings: list[Finding], overview: Diagnosis) -> None:
        self.waits = waits
        self._overview = overview
        # These still have the steps that the rule refuses, which are worth a rehearsal.
        explanations = explained_causes(waits) if waits.table.path in waits.table.snapshot.nodes else []
        self.explanations = [each for each, _ in explanations if each.verdict is not Wait.WAITING]
        self.findings = _problems(findings, waits.table.path)
        self._sizes = [
            found for found in findings if found.zookeeper_path == waits.table.path and found.kind in _SIZES
        ]

    @property
    def has_problem(self) -> bool:
        return bool(self.findings or self.explanations)

    @property
    def is_misconfigured(self) -> bool:
        """Whether the problem is that the servers do not share these znodes."""
        return any(found.kind in _CONFIGURATIONS for found in self.findings)

    def proposed_steps(self) -> list[Step]:
        """Return the remedies of `chsim why`, followed by those that only `chsim check` has."""
        causes = {each.cause for each in self.explanations}
        remedies = [each.steps for each in self.explanations]
        remedies += (each.steps for each in self.findings if each.kind not in causes)
        if not any(remedies):
            remedies = [found.steps for found in self._sizes if found.severity is not Severity.INFO]
        return list(_started_once([self._on_replica(step) for steps in dict.fromkeys(remedies) for step in steps]))

    def _on_replica(self, step: Step) -> Step:
        """Return the step with its replica's name. It has the server's URL where shards use the same names."""
        holdings = self.waits.rule.inventory.groups.get(self.waits.table.path, ())
        name = next((holding.replica_name for holding in holdings if holding.label == step.replica), step.replica)
        return replace(step, replica=name)

    def _new_report(self, steps: Sequence[Step], seeds: int) -> TableReport:
        table = self.waits.table
        typed_steps = [typed(step, table, name_in_model(table), self._remedy_steps()) for step in steps]
        return TableReport(table.name, table.path, typed_steps, seeds)

    def _why_not_simulated(self, error: Exception) -> str:
        return f"The table cannot be simulated: {error}"

    def _safety(self, report: TableReport, by_runs: Safety) -> Safety:
        """Steps that the rule accepts and that rely on no copy of a part are safe, unless a run contradicts it."""
        if by_runs.is_safe is False:
            return by_runs
        if refusals := objections(self.waits.rule.review(report.steps, self.waits.table.path)):
            return Safety(None, refusals)
        is_contradicted = any(case.run.outcome.harms_rows for case in report.other_cases) or _has_lost_rows(report)
        if is_contradicted or any(self._unloadable()) or any(map(needs_runs, report.steps)):
            return by_runs
        return Safety(True)

    def _compare(self, report: TableReport, confirmed: Collection[str]) -> Safety:
        """Run the table without the steps, with them, and again for each fact that they rely on.

        For example, a cure that starts r2 is repeated with the disk of r2 empty. If that run is no cure, the verdict
        is inconclusive.
        """
        incident, seeds = self._incident(report.steps), range(1, report.seeds + 1)
        self._reproduce(report, incident, seeds)
        if not report.steps:
            report.reasons = report.reasons or [self._why_no_steps()]
            return Safety()

        runs = [self._play(incident, report.steps, seed) for seed in seeds]
        report.with_steps = worst = worst_of(runs)
        if report.is_reproduced:
            report.verdict = worst.verdict
        if worst.verdict is Verdict.NONE:
            report.reasons = _unique([*report.reasons, *worst.doubts])
        if report.is_reproduced and incident.damaged_copies and worst.may_remove_copies:
            runs.append(self._run_with_known_damage(report, seeds))
        safety = _safety_of(runs, report)
        if not (safety.is_safe or report.verdict is Verdict.CURED):
            return safety  # there is no good result for an unknown fact to overturn

        facts = self._unknown_facts(runs)
        cases = []
        for fact in facts:
            if fact.kind in confirmed or fact.label in confirmed:
                report.confirmed.append(fact.texts(incident.table, incident.name)[0])
            else:
                cases.append(self._other_case(fact, report.steps, seeds))
        if report.verdict is Verdict.CURED:
            _qualify_cure(report, worst, facts, cases)
        dangers = [danger for case in cases if (danger := _danger(case))]
        return Safety(None, [*dangers, *safety.reasons]) if dangers else safety

    def _reproduce(self, report: TableReport, incident: Incident, seeds: range) -> None:
        """Run the incident without steps. It counts as reproduced only if every seed shows the stall."""
        runs = (self._play(incident, None, seed) for seed in seeds)
        report.without = min(runs, key=lambda run: run.is_complete)
        report.is_reproduced = report.without.is_complete
        report.reasons = [] if report.is_reproduced else report.without.doubts

    def _run_with_known_damage(self, report: TableReport, seeds: range) -> TableRun:
        """Repeat the steps with the copies damaged that are known to be. A failure replaces the report's cure."""
        case = self._other_case(Fact(Unknown.REMAINING_PARTS, ""), report.steps, seeds)
        if report.verdict is Verdict.CURED and not case.is_cured:
            report.with_steps, report.verdict, report.reasons = case.run, case.run.verdict, case.run.doubts
        return case.run

    def _unknown_facts(self, runs: Sequence[TableRun]) -> list[Fact]:
        """Return, once each, the facts that the runs rely on and that the snapshot does not show."""
        of_steps = (fact for run in runs for fact in run.facts)
        return list(dict.fromkeys([*of_steps, *self._unread_disks(), *self._other_stops()]))

    def _why_no_steps(self) -> str:
        symptoms = (symptom for cause in self._overview.root_causes() if cause.steps for symptom in cause.also)
        if any(symptom.zookeeper_path == self.waits.table.path for symptom in symptoms):  # as of a lost volume
            return "The steps that `chsim check` prints cover more than this table, so they are not rehearsed."
        if any(found.alternatives for found in self.findings):
            return (
                "There is no safe remedy without more facts. `chsim check` says which, and has steps for each case."
            )
        return NO_REMEDY

    def _remedy_steps(self) -> set[Step]:
        steps = {step for found in self.findings for choice in found.alternatives for step in choice.steps}
        return set(map(self._on_replica, steps.union(*(found.steps for found in self.findings))))

    def _unread_disks(self) -> Iterator[Fact]:
        """Yield a fact for each running replica whose parts were not read.

        A step that removes a copy of a part relies on the other copies, so this matters from two holders on.
        """
        holders = [replica for replica in self.waits.table.replicas if replica.registered]
        if len(holders) < 2:
            return
        for replica in holders:
            if replica.is_running and not (replica.server and replica.server.parts is not None):
                yield Fact(Unknown.LOADED_PARTS, replica.name)

    def _other_stops(self) -> Iterator[Fact]:
        """Yield one fact for all stops that the snapshot may hide, because a cure must start each that it needs."""
        if names := _unique([name for name, _ in hidden_stops(self.waits)]):
            waiting = (found.replica for found in self.explanations if found.cause in STOP_KINDS)
            yield Fact(Unknown.OTHER_STOPS, next(waiting, names[0]), listed(names, len(names)))

    def _other_case(self, fact: Fact, steps: Sequence[Step], seeds: range) -> OtherCase:
        """Repeat the steps with the fact taken to be false, and keep the worst run."""

        def is_cure(found: TableRun) -> bool:
            if fact.kind in _SECOND_FAULTS:
                return found.is_complete and not found.outcome.harms_rows
            return found.verdict is Verdict.CURED

        incident = self._incident(steps, fact)
        runs = (self._play(incident, steps, seed) for seed in seeds)
        worst = min(runs, key=lambda run: (is_cure(run), not run.outcome.harms_rows, run.is_harmless))
        if fact.kind is Unknown.REMAINING_PARTS:
            fact = replace(fact, parts=_with_lost_rows(fact.parts, incident, worst.outcome) or fact.parts)
        case = OtherCase(fact, *fact.texts(incident.table, incident.name), worst, is_cure(worst))
        if fact.kind is Unknown.DETACHED_TABLE:
            detached = (
                found for found in self.findings if (found.kind, found.replica) == ("table-detached", fact.replica)
            )
            if rebuild := next((choice.steps for found in detached for choice in found.alternatives), None):
                runs = (self._play(incident, rebuild, seed) for seed in seeds)
                return replace(case, other_steps=rebuild, other_run=worst_of(runs))
        return case

    def record(self, report: TableReport) -> Recording:
        """Repeat the report's last run for a timeline."""
        incident, chosen = self._incident(report.steps), report.with_steps or report.without
        recording = Recording()
        self._play(incident, report.steps or None, chosen.seed if chosen else 1, recording)
        return recording

    def _incident(self, steps: Sequence[Step], false_fact: Fact | None = None) -> Incident:
        names = (unquoted(word) for step in steps if step.action is Action.SQL for word in words(step.value))
        return Incident(self.waits, [part for name in names if (part := decode_part(name))], false_fact)

    def _unloadable(self) -> Iterator[str]:
        table = self.waits.table
        try:
            checked_table_path(table.path)
            for each in table.replicas:
                checked_replica_name(each.name)
        except ClickHouseError as error:
            yield f"The table cannot be loaded: {error.message}."
        if table.gaps:
            yield f"Some znodes cannot be read or decoded: {listed(table.gaps, 2)}."
        yield from _unique([_CONFIGURATIONS[found.kind] for found in self.findings if found.kind in _CONFIGURATIONS])
        if reused := inserts_with_reused_numbers(table):
            yield f"Block numbers were used again for {listed(reused)}, and the model identifies rows by them."
        names = {replica.name for replica in table.replicas}
        if strangers := {found.replica for found in self.findings if found.kind in _UNREGISTERED} - {"", *names}:
            yield f"The simulator cannot rebuild a replica that has lost its znodes: {listed(sorted(strangers))}."
        if differing := _differing_part(table):
            yield f"The replicas have different rows in part {differing}, which the model cannot distinguish."
        if not table.replicas:
            yield "The table has no replicas."
        queued = (each for replica in table.replicas for each in replica.queue)
        if any(each.entry and each.entry.type is EntryType.CLONE_PART_FROM_SHARD for each in queued):
            yield "A replica is waiting for a part from another shard, and a rehearsal loads only one table."
        if has_pinned_parts(table) or unfinished_moves(table):
            yield "A part is moving between shards, and a rehearsal loads only one of them."

    def _play(
        self, incident: Incident, steps: Sequence[Step] | None, seed: int, recording: Recording | None = None
    ) -> TableRun:
        tape = Tape(seed)
        return run(self._run(incident, steps, seed, tape, recording), tape)

    async def _run(
        self, incident: Incident, steps: Sequence[Step] | None, seed: int, tape: Tape, recording: Recording | None
    ) -> TableRun:
        """Load the incident, execute the steps and inspect the result. Without steps, it should show the stall."""
        operator = Operator(tape, step_errors=(ClickHouseError, CoordinationError, OSError))
        stage = Stage(incident, tape, recording)
        await stage.load()
        intervention = Intervention(stage)
        await operator.execute(steps or (), intervention.execute)
        obstacles, failed = operator.obstacles, operator.failed_step
        if steps and failed:
            doubt = f"Step {operator.failed_number} failed, so the intervention was not rehearsed to its end."
            intervention.doubts.append(doubt)
            if any(map(needs_runs, steps[operator.failed_number :])):
                intervention.row_doubts.append(doubt)

        model = await _final_diagnosis(stage)
        findings = _problems(model.findings(), incident.table.path)
        if all(found.kind != _LEFTOVERS for found in self.findings):
            findings = [found for found in findings if found.kind != _LEFTOVERS]
        problems = _unique([_problem_label(finding) for finding in findings])
        outcome = outcome_of(stage, model, problems)
        if steps is not None:
            intervention.review(outcome, model)
        elif difference := self._difference(model, findings, outcome):
            obstacles.append(difference)
        if stage.is_restless:
            obstacles.append("The table was still changing after a simulated day.")
        doubts = _unique([*obstacles, *intervention.doubts])
        facts = intervention.facts
        assumptions = [fact.texts(incident.table, incident.name)[0] for fact in facts if not fact.parts]
        assumptions += intervention.assumptions
        row_doubts = [*obstacles, *intervention.row_doubts]
        if intervention.may_remove_copies and not failed:
            row_doubts += doubts  # a step that removes a copy relies on the earlier steps having worked
        return TableRun(
            seed=seed,
            outcome=outcome,
            failed_step=failed,
            assumptions=_unique(assumptions),
            doubts=doubts,
            is_complete=not obstacles,
            facts=facts,
            may_remove_copies=intervention.may_remove_copies,
            untried_mutations=intervention.untried_mutations(),
            row_doubts=_unique(row_doubts),
        )

    def _difference(self, model: Diagnosis, findings: list[Finding], outcome: Outcome) -> str:
        """Return why a run without intervention does not show the real table's stall; "" if it does."""
        working = {each.name for each in self.waits.table.replicas if each.is_working}
        causes = (replica_cause(each) for table in model.tables for each in table.replicas if each.name in working)
        if cause := next(filter(None, causes), None):
            return f"The model cannot run a replica that works in the snapshot. {cause.root}"
        if outcome.is_cured:
            return self._why_model_is_healthy()
        vanished = _unique(list(self._vanished(model, findings)))
        return f"The model cannot reproduce {listed(vanished)}: it ends without intervention." if vanished else ""

    def _why_model_is_healthy(self) -> str:
        """Return the reason to report if a run without intervention ends with no problem at all."""
        kinds = [found.kind for found in self.findings] + [explanation.cause for explanation in self.explanations]
        if kinds:
            absent = listed(_unique(kinds))
            return f"The model cannot reproduce the stall: unlike the real table, it is healthy and has no {absent}."
        if self._sizes:
            kind = self._sizes[0].kind
            return f"The model cannot reproduce {kind}, because its parts have no real sizes or limits."
        return "The table is not stalled, so there is nothing to cure. For a recent stall, lower --stuck-after."

    def _vanished(self, model: Diagnosis, findings: list[Finding]) -> Iterator[str]:
        """Yield the symptoms of the real table that the simulated one does not have."""
        real = {each.name: each for each in self.waits.table.replicas}
        simulated = {each.name: (waits, each) for waits in model.waits for each in waits.table.replicas}
        for each in self.explanations:
            if each.replica not in simulated:
                continue
            waits, replica = simulated[each.replica]
            entries = self.waits.queues[real[each.replica]].entries
            pending = set(map(_subject, waits.queues[replica].entries.values()))
            unfinished = {mutation.id for mutation in waits.mutations[replica].unfinished}
            is_working = replica_cause(real[each.replica]) and not replica_cause(replica)
            # The entries of a mutation show its cause, and releases differ in when they call it finished.
            remain = pending >= {_subject(entries[name]) for name in each.entries}
            remain &= bool(each.entries) or unfinished >= set(each.mutations)
            if is_working or not remain:
                yield f"{each.cause} on {each.replica}"
        covered = {*(each.cause for each in self.explanations), *_CONSEQUENCES, *(each.kind for each in findings)}
        yield from (each.kind for each in self.findings if each.kind not in covered)


def rehearsals_of(diagnosis: Diagnosis, overview: Diagnosis | None = None) -> list[TableRehearsal]:
    """Return a rehearsal for each table, also for one whose znodes are lost."""
    findings = diagnosis.findings()
    restores = (restore for restore in diagnosis.restores if restore.path not in diagnosis.snapshot.tables)
    lost = (Waits(_without_znodes(restore), 0, diagnosis.rule) for restore in restores)
    return [TableRehearsal(waits, findings, overview or diagnosis) for waits in (*diagnosis.waits, *lost)]


def _without_znodes(restore: Restore) -> Table:
    replicas = []
    for holding in restore.outside:
        name = holding.replica_name
        replicas.append(Replica(name, f"{restore.path}/replicas/{name}", holding.name, False, server=holding.state))
    return Table(restore.path, restore.rule.inventory.snapshot, replicas)


def unshared_report(finding: Finding, steps: Sequence[Step], seeds: int) -> TableReport:
    """Return the report for copies of a table that have no znodes here, such as non-replicated ones."""
    reasons = [_CONFIGURATIONS[finding.kind]]
    safety = Safety(None, reasons) if steps else Safety()
    return TableReport(finding.table, finding.zookeeper_path, list(steps), seeds, reasons=reasons, safety=safety)


async def _final_diagnosis(stage: Stage) -> Diagnosis:
    """Inspect the table once it has settled. If problems remain in an idle table, wait and inspect it again."""
    is_idle = await stage.settle()
    model = await diagnose(stage)
    if is_idle and model.findings():  # cleanup and part checks may yet resolve them
        await asyncio.sleep(PATIENCE_SECONDS)
        await stage.settle()
        model = await diagnose(stage)
    return model


def _differing_part(table: Table) -> PartName | None:
    """Return a part that has different row counts on two replicas.

    A placeholder has the rows of its block numbers, so the model would take the two copies to be equal.
    """
    counts: dict[PartName, int] = {}
    parts = (item for replica in table.replicas if replica.server for item in replica.server.active_parts.items())
    return next((part for part, row in parts if counts.setdefault(part, row["rows"]) != row["rows"]), None)


def _qualify_cure(report: TableReport, cure: TableRun, facts: Sequence[Fact], cases: list[OtherCase]) -> None:
    """Record what the cure assumes, and make it inconclusive if it fails in one of the other cases."""
    report.other_cases = cases
    failed = [case for case in cases if not case.is_cured]
    cure.assumptions = [*(case.assumed for case in failed), *cure.untried_mutations]
    if any(fact.kind is Unknown.OTHER_STOPS for fact in facts):
        cure.assumptions.append(_LATER_WORK)
    report.reasons = list(map(_reason, failed))
    if failed:
        report.verdict = Verdict.INCONCLUSIVE


def _started_once(steps: Sequence[Step]) -> Iterator[Step]:
    """Leave out a repeated SYSTEM START, since the remedies of several stops overlap. One after a STOP stays."""
    started: set[Step] = set()
    for step in steps:
        if step not in started:
            yield step
        if step.type in STARTS.values():
            started.add(step)
        elif step.type is Type.STOP_ACTION:
            started.clear()


def _with_lost_rows(names: Sequence[str], incident: Incident, outcome: Outcome) -> tuple[str, ...]:
    """Return the parts that have to be checked: those whose damage costs rows."""
    ranges = (
        PartName(lost_range.partition, lost_range.first_block, lost_range.last_block, 0)
        for lost_range in outcome.lost
    )
    lost = {row for blocks in ranges for row in incident.blocks.rows(blocks)} - incident.damaged.keys()
    return tuple(name for name in names if (part := decode_part(name)) and lost & set(incident.blocks.rows(part)))


def _safety_of(runs: Sequence[TableRun], report: TableReport) -> Safety:
    """Judge the runs in which every unknown fact is favorable."""
    if harmful := next((run for run in runs if run.is_complete and run.outcome.harms_rows), None):
        effect = "duplicate" if harmful.outcome.duplicated else "lose"
        if harmful.outcome.duplicated and harmful.outcome.lost:
            effect = "lose and duplicate"
        return Safety(False, [f"The steps {effect} rows."])
    if not report.is_reproduced:
        return Safety(None, report.reasons)
    if any(run.outcome.lost for run in runs):
        return Safety(None, ["Some rows have no intact copy even before the steps, which may give them up for good."])
    doubts = _unique([doubt for run in runs for doubt in run.row_doubts])
    return Safety(None, doubts) if doubts else Safety(True)


def _has_lost_rows(report: TableReport) -> bool:
    return bool(report.with_steps and report.with_steps.outcome.lost)


def _danger(case: OtherCase) -> str:
    """Return how the steps can harm rows in this case; "" if they cannot."""
    if case.run.outcome.harms_rows:
        return f"The steps lose or duplicate rows if {case.otherwise}."
    return f"If {case.otherwise}: {case.run.row_doubts[0]}" if case.run.row_doubts else ""


def _reason(case: OtherCase) -> str:
    effect = "The steps lose or duplicate rows" if case.run.outcome.harms_rows else "It is no cure"
    return " ".join([f"{effect} if {case.otherwise}.", *case.run.doubts])


def _problems(findings: list[Finding], path: str) -> list[Finding]:
    return [
        each
        for each in findings
        if each.zookeeper_path == path and each.severity is not Severity.INFO and each.kind not in (*_SIZES, _HISTORY)
    ]


def _problem_label(finding: Finding) -> str:
    return f"{finding.kind} on {finding.replica}" if finding.replica else finding.kind


def _subject(entry: DecodedEntry) -> str:
    """Return what identifies an entry in both the snapshot and the model: its part, or else its type.

    Its znode gets another name when it is copied from the log, and a merge can become a fetch.
    """
    part = entry.entry and with_full_range(entry.entry).new_part
    return str(part or entry.type or entry.znode)


def _unique(texts: list[str]) -> list[str]:
    return list(dict.fromkeys(texts))
