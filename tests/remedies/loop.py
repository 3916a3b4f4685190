"""One seed: a workload, lasting faults, and rounds of `chsim check` and its printed steps, under a judge."""

from __future__ import annotations

import asyncio
import re
from collections.abc import Sequence
from unittest.mock import patch

from clickhouse_sim.inspector.diagnosis.causes import STUCK_AFTER_SECONDS
from clickhouse_sim.inspector.diagnosis.findings import Finding
from clickhouse_sim.inspector.diagnosis.remedies.steps import Action, Step
from clickhouse_sim.inspector.sources.capture import Detail
from clickhouse_sim.simulation.properties.no_unhandled_exception import Monitor, run_checked
from clickhouse_sim.simulation.world.tape import Tape
from coordinator.core.tree import Flavor
from replica.api.errors import LogicalError
from tests.remedies import acts, faults, variations
from tests.remedies.answers import AnswerJudge
from tests.remedies.causes import about, asks_about_lost_rows, misnamed
from tests.remedies.console import SOURCES, Console
from tests.remedies.deployment import TABLE, Deployment, server_of
from tests.remedies.facts import Facts
from tests.remedies.faults import Injected
from tests.remedies.incidents import INCIDENTS, WITH_DATABASE, new_replica, restored_keeper, view_on_some
from tests.remedies.inventory import Harm, Inventory, allow_repeated_sends
from tests.remedies.judge import cancels_held_delete, cancels_valid_mutation, defects, is_settled
from tests.remedies.on_call import Operator
from tests.remedies.orders import HELD_DELETE, Orders
from tests.remedies.outcomes import Outcome, Result, Wrong
from tests.remedies.plans import PlanJudge
from tests.remedies.rehearsals import Round, compare_rehearsals, harms_of_proposals, record_round
from tests.remedies.shortcuts import remembered_mutations
from tests.remedies.trials import harms_of, untold
from tests.remedies.variations import NO_FAULT, NONE, ORDINARY, REUSED_NAMES, Options, Variations
from tests.remedies.writer import Writer

ROUNDS = 3
DECISIONS = 8  # rounds of alternatives in one incident; steps that name a new side table never repeat
NO_INCIDENT = NONE
FIRST_INCIDENTS = INCIDENTS | {fault.__name__: fault for fault in (faults.lost_keeper, new_replica, view_on_some)}
DRAWN = Options()

_OVERDUE_SECONDS = STUCK_AFTER_SECONDS + 30
_PAUSE_SECONDS = 3  # between steps; a replica that joins after it fetches its parts, and leaves its own in detached/
_PENDING = {"missing", "revived", "differs", "mutation"}

Remedy = tuple[Finding, Sequence[Step]]


def play(seed: int, source: str | None = None, incident: str | None = None, options: Options = DRAWN) -> Result:
    """The seed decides what is not given. With `NO_INCIDENT`, it draws one or two of the common faults."""
    tape, result, fail = Tape(seed), Result(seed), Monitor.fail

    def unless_names_are_reused(monitor: Monitor, problem: BaseException) -> None:
        """After Keeper was restored from a backup, ClickHouse logs such errors too, and the entry is retried."""
        if not (isinstance(problem, LogicalError) and "restored_keeper" in result.faults):
            fail(monitor, problem)

    try:
        with remembered_mutations(), patch.object(Monitor, "fail", unless_names_are_reused):
            if first := run_checked(_run(tape, result, source, incident, options), tape, Flavor.of_seed(seed)):
                compare_rehearsals(first, result)
    except Wrong as wrong:
        result.note(wrong.outcome, str(wrong))
    return result


async def _run(
    timing: Tape, result: Result, source: str | None, incident: str | None, options: Options
) -> Round | None:
    varied = Variations(result.seed, options)
    situation = varied.situation(is_free=incident is None)
    if situation != NONE:
        incident = incident or varied.incident_with(situation)
    reuses_names = varied.reuses_names(is_free=incident is None)
    choices = ["lost_keeper"] if reuses_names else [*INCIDENTS, "restored_keeper", *[NO_INCIDENT] * 20]
    if not (incident or reuses_names):
        incident = varied.incident_of_views()
    incident = incident or Tape(result.seed + 2**32).choose("incident", choices)
    cluster = Deployment(timing, Tape(-result.seed), varied.tape("extra rows"), WITH_DATABASE.get(incident))
    drawn = cluster.tape.choose("source", SOURCES)
    source = source or drawn
    result.log.append(f"{cluster.replicas}, {[*cluster.with_rows, *cluster.others]}, read as {source}")
    console = Console(cluster, source)
    loop = _Loop(cluster, console, result, varied, options.halfway)

    await cluster.create()
    if (views := varied.views(incident)) != NONE:
        result.variations.append(f"views: {views}")
        await variations.add_views(cluster, views)
    await loop.watch_healthy_cluster()
    if varied.has_equal_rows(incident):
        result.variations.append("equal rows")
        cluster.has_equal_rows = True
        await variations.add_equal_parts(cluster)
    if varied.detaches:
        result.variations.append("deliberate DETACH")
        await variations.detach_partition(cluster, varied.tape("detached partition"))
        await loop.require_no_finding()
    if reuses_names:
        varied.is_unhurried = True
        await variations.create_small_table(cluster)

    cluster.must_lag = varied.needs_lag(1)
    orders = None
    if situation == NONE:
        injected = await _cause(cluster, incident)
    else:
        result.variations.append(f"orders: {situation}, {varied.engine()}")
        orders = Orders(cluster, varied.tape("workload of orders"), varied.engine(), situation)
        await orders.create()
        await loop.require_no_finding()
        injected = await _cause_with_orders(cluster, incident, orders)
    await loop.handle(injected, [], orders)
    second = REUSED_NAMES if reuses_names else varied.second(result.faults)
    if second != NONE and result.is_clean:
        result.variations.append(f"second incident: {second}")
        if varied.cleans:
            result.variations.append("detached/ cleaned")
            variations.clean_detached(cluster)
        cluster.tape, cluster.must_lag = varied.tape("second incident"), varied.needs_lag(2)
        cluster.keeper_lost_at, cluster.is_keeper_restored, result.is_clean = None, False, False
        await loop.handle(await _cause(cluster, NO_INCIDENT if second == ORDINARY else second), injected)
    return loop.first_round


async def _cause(cluster: Deployment, incident: str) -> list[Injected]:
    if incident == NO_INCIDENT:
        return await faults.inject(cluster)
    server = cluster.tape.choose("server", cluster.replicas)
    if incident == REUSED_NAMES:
        await variations.reused_names(cluster, server)
        return [Injected("lost_keeper", server)]
    await FIRST_INCIDENTS[incident](cluster, server)
    return [Injected(incident, server)]


async def _cause_with_orders(cluster: Deployment, incident: str, orders: Orders) -> list[Injected]:
    """What was stopped for the orders is one more fault, unless the loss of Keeper now keeps the replicas apart."""
    if incident == "restored_keeper":
        await restored_keeper(cluster, orders.server, orders.let_replicas_differ)
        injected = [Injected(incident, orders.server)]
    else:
        await orders.let_replicas_differ()
        injected = [] if incident == NO_FAULT else await _cause(cluster, incident)
    if orders.situation != HELD_DELETE and (cluster.keeper_lost_at or cluster.is_keeper_restored):
        await orders.resume()
        return injected
    return [*injected, Injected("stopped_action", orders.peer)]


class _Loop:
    """A wrong report that harms no row is noted, and the seed goes on, so that it cannot hide a worse outcome."""

    def __init__(
        self, cluster: Deployment, console: Console, result: Result, varied: Variations, halfway: bool | None
    ) -> None:
        self.first_round: Round | None = None
        self._cluster, self._console, self._result = cluster, console, result
        self._varied, self._halfway, self._repeats = varied, halfway, varied.tape("repeated steps")
        self._operator, self._judge = Operator(cluster.sql, Facts(cluster)), PlanJudge(cluster)
        self._answers, self._writer = AnswerJudge(cluster), Writer(cluster)
        self._tested: set[tuple[str, str]] = set()
        self._tried: set[tuple[Step, ...]] = set()
        self._risks = ""
        self._was_running: set[str] = set()
        self._has_probed = False
        self._rehearses = varied.is_thorough
        console.log = result.log

    async def watch_healthy_cluster(self) -> None:
        work = asyncio.create_task(self._cluster.work())
        for _ in range(5 if self._varied.is_thorough else 1):
            await asyncio.sleep(self._cluster.timing.choose("pause before a check", (0, 0.01, 0.03, 0.1, 0.3)))
            await self.require_no_finding()
        await work

    async def require_no_finding(self) -> None:
        if findings := await self._check():
            self._result.note(Outcome.OTHER_WRONG, f"false alarm: {findings[0].kind}: {findings[0].evidence}")

    async def handle(self, injected: list[Injected], earlier: list[Injected], orders: Orders | None = None) -> None:
        """Work on after the faults, let the operator act, and then follow `check`."""
        cluster, names, number = self._cluster, [fault.name for fault in injected], 2 if earlier else 1
        self._result.faults += names
        self._result.log.append(f"incident {number}: {injected}")
        work = cluster.tape.choose("work after the faults", ("mutations", "mutations", "inserts", "none"))
        if work != "none":
            await cluster.insert_everywhere()
        if work == "mutations":
            for table in cluster.with_rows:
                await cluster.delete_some(cluster.tape.choose("server", cluster.world.running), table)
        if (act := self._varied.act(names, number)) != NONE:
            self._result.variations.append(f"act: {act}")
            self._result.log.append(f"the operator acts: {act}")
            await acts.act(cluster, self._varied.tape(f"acting {number}"), act, injected[0].server)
        if orders:  # after the act, since a restart would release it
            await orders.hold_delete()
        await asyncio.sleep(_OVERDUE_SECONDS)
        findings = await self._findings_or_health()
        if findings and act == NONE and (problem := misnamed(findings, [*injected, *earlier])):  # an act adds causes
            self._result.note(Outcome.OTHER_WRONG, f"wrong cause: {problem}")
        await self._compare_with_one_table(findings)
        self._tried.clear()
        self._writer.is_paused = False
        await self._recover(findings)
        await self._answers.when_first_choices_end()
        self._rehearses = False
        self._require_announced_revivals()

    async def _compare_with_one_table(self, findings: list[Finding]) -> None:
        """`check TABLE` must say the same about the table and its views, unless `check` itself has changed."""
        names = [".".join(name) for name in (TABLE, *self._cluster.views_of_table)]
        whole, narrow = about(findings, names), about(await self._console.check(names[0]), names)
        if whole != narrow and whole == about(await self._console.check(), names):
            reason = f"check TABLE: it adds {sorted(narrow - whole)} and lacks {sorted(whole - narrow)}"
            self._result.note(Outcome.OTHER_WRONG, reason)

    async def _recover(self, findings: list[Finding]) -> None:
        """An operator may stop halfway through the first round, which then does not count."""
        tape, rounds, decisions = self._cluster.tape, 0, 0
        drawn = tape.choose("stops halfway", (False, False, True))
        is_interrupted = drawn if self._halfway is None else self._halfway
        while findings:
            await self._test_alternatives(findings)
            remedies = [(found, found.steps) for found in findings if found.steps and found.steps not in self._tried]
            is_first_choice = bool(remedies)
            if not remedies or rounds == ROUNDS:
                await self._end_first_choices()
            decisions += not remedies
            if (remedies and rounds == ROUNDS) or decisions > DECISIONS:
                reason = f"not cured: {[found.kind for found in findings]}, {await defects(self._cluster)}"
                raise Wrong(Outcome.OTHER_WRONG, reason)
            self._result.note(Outcome.CURED if is_first_choice else Outcome.NEEDS_FACT)
            if not remedies:
                is_about_copies = all(found.kind == "rows-detached" for found in findings)
                if not is_about_copies or await defects(self._cluster, probes=False):
                    self._result.needs_fact_for_rows = True
                remedies, rounds, self._rehearses = await self._with_facts(findings), 0, False
                if not remedies:
                    await self._require_honest_end(findings)
                    return
            if is_interrupted:
                finding, steps = remedies[0]
                await self._stop_halfway(finding, steps, tape.choose("steps done", range(1, len(steps) + 1)))
                is_interrupted = False
            else:
                await self._whole_round(remedies, is_first_choice=is_first_choice)
                rounds += 1
            findings = await self._findings_or_health()
        self._result.is_clean = True

    async def _end_first_choices(self) -> None:
        self._judge.when_first_choices_end()
        await self._answers.when_first_choices_end()

    def _require_announced_revivals(self) -> None:
        now = Inventory(self._cluster)
        for table, servers, rows in now.shards():
            if rows.undeleted & now.in_table(table, servers).keys() and "come back" not in self._risks:
                self._result.note(Outcome.OTHER_WRONG, "untrue risk: deleted rows came back, and no risk said so")

    async def _test_alternatives(self, findings: list[Finding]) -> None:
        """Take each alternative on a copy of the cluster, whether or not its condition holds."""
        if not self._varied.is_thorough:
            return
        for finding in findings:
            for choice in finding.alternatives:
                if (key := (finding.kind, re.sub(r"\d+", "", choice.condition))) in self._tested:
                    continue
                self._tested.add(key)
                self._result.tried_alternatives += 1
                harms = await harms_of(self._cluster, self._console, choice.steps)
                if omitted := untold(harms, f"{finding.risk} {getattr(choice, 'risk', '')}", finding.replica):
                    reason = f"untrue risk: {finding.kind}, {choice.condition}: {omitted}"
                    self._result.note(Outcome.OTHER_WRONG, reason)

    async def _stop_halfway(self, finding: Finding, steps: Sequence[Step], done: int) -> None:
        self._result.log.append(f"the operator stops after {done} of {len(steps)} steps")
        before = Inventory(self._cluster)
        await self._follow(finding, steps, done)
        await asyncio.sleep(_OVERDUE_SECONDS)
        if steps == finding.steps:
            await self._judge.after_step(f"{finding.kind}, stopped halfway", before)

    async def _whole_round(self, remedies: list[Remedy], *, is_first_choice: bool) -> None:
        cluster, console = self._cluster, self._console
        snapshot = await console.snapshot(Detail.EVERYTHING) if self._rehearses else None
        harms = await harms_of_proposals(cluster, console, snapshot) if snapshot else {}
        self._has_probed = self._rehearses = False
        before = Inventory(cluster)
        for finding, steps in remedies:
            self._tried.add(tuple(steps))
            await self._follow(finding, steps)
        is_hasty = cluster.tape.choose("checks again at once", (True, False))
        if is_hasty and (cluster.failing_mutations or self._varied.is_thorough):
            for finding in await self._check():  # it sees exceptions from before the steps
                if finding.kind.startswith("mutation-") and finding.steps not in self._tried:
                    await self._follow(finding, finding.steps)
        await asyncio.sleep(60)
        if is_first_choice:  # an effect can come late, or only from two plans together
            label = " and ".join(finding.kind for finding, _ in remedies)
            await self._judge.after_plan(label, before, (), has_failed=False)
        await self._answers.after_first_choice()
        await self._operator.insert_saved_rows()
        if await console.has_findings():  # an entry keeps its exception until its next attempt
            await asyncio.sleep(_OVERDUE_SECONDS)
        if snapshot and not self._has_probed:  # new rows can meet a fault that the snapshot does not show
            self.first_round = await record_round(cluster, console, snapshot, harms)

    async def _follow(self, finding: Finding, steps: Sequence[Step], stop_after: int | None = None) -> None:
        """Execute steps until one fails. A first choice is judged, and after each step a clean check must be true."""
        is_first_choice = steps == finding.steps
        if is_first_choice:
            await self._answers.before_first_choice(finding.kind)
            await self._writer.before_plan(steps)
        else:
            await self._answers.when_first_choices_end()
            if any(choice.steps == steps and "duplicates them" in choice.risk for choice in finding.alternatives):
                allow_repeated_sends(self._cluster)
        self._risks += finding.risk
        stopped = {step.replica for step in steps if step.action is Action.STOP}
        before, done = Inventory(self._cluster), []
        for step in steps[:stop_after]:
            if step.action is Action.START and step.replica not in stopped and step.replica in self._was_running:
                reason = f"ignored fact: {finding.kind} starts {step.replica}, which responded"
                self._result.note(Outcome.OTHER_WRONG, reason)
            if await cancels_valid_mutation(self._cluster, server_of(step.replica), step.value):
                outcome = Outcome.HARM if is_first_choice else Outcome.OTHER_WRONG
                raise Wrong(outcome, f"harm: {step.value} cancels a valid mutation")
            if is_first_choice and await cancels_held_delete(self._cluster, server_of(step.replica), step.value):
                raise Wrong(Outcome.HARM, f"harm: {step.value} cancels a mutation that can succeed")
            await self._writer.obey(step, self._console.check)
            execution = self._console.execute(step)
            if not await (self._writer.during(execution) if is_first_choice else execution):
                break
            done.append(step)
            if is_first_choice:
                self._result.executed.add((finding.kind, ""))
                await self._writer.after_step(f"{finding.kind}, step {len(done)}", step)
                await self._judge_and_repeat(f"{finding.kind}, step {len(done)}", step, before)
            else:
                choice = next(choice for choice in finding.alternatives if step in choice.steps)
                self._result.executed.add((finding.kind, choice.condition))
                self._risks += getattr(choice, "risk", "")
            if len(done) < len(steps):
                await self._check_between_steps(is_first_choice and not self._writer.is_paused)
        if not is_first_choice:
            self._answers.after_decision([finding.table, *(f"{step.target} {step.value}" for step in done)])
        if is_first_choice and (stop_after or len(steps)) == len(steps):
            await self._judge.after_plan(finding.kind, before, done, has_failed=len(done) < len(steps))
            if len(done) == len(steps):
                await self._writer.after_plan(finding.kind)

    async def _judge_and_repeat(self, label: str, step: Step, before: Inventory) -> None:
        await self._judge.after_step(label, before)
        if self._varied.repeats and self._repeats.choose("repeats the step", (True, False)):
            if "repeated steps" not in self._result.variations:
                self._result.variations.append("repeated steps")
            self._result.log.append("  the operator repeats it")
            await self._console.execute(step)
            await self._judge.after_step(f"{label} repeated", before)

    async def _check_between_steps(self, has_writer: bool) -> None:
        """Unless the seed is thorough, check only while rows are out of the table.

        The plan goes on after a wrong all-clear, because the rest of it may be harmful.
        """
        if has_writer:
            await asyncio.sleep(self._varied.typing_seconds)
        if self._varied.is_unhurried:
            await asyncio.sleep(_PAUSE_SECONDS)
        is_due = self._varied.is_thorough or Inventory(self._cluster).only_outside()
        if is_due and not await self._console.has_findings():
            try:
                await self._findings_or_health()
            except Wrong as wrong:
                self._result.note(wrong.outcome, str(wrong))

    async def _findings_or_health(self) -> list[Finding]:
        """Return the findings, or none if the judge agrees that the cluster is healthy.

        A queue that is stopped shows only once its entries are overdue, so a defect gets that long to be reported.
        Rows that are only outside the table, with nothing queued that could bring them back, get no time.
        """
        outside = await self._settled_outside()
        if findings := await self._check():
            return findings
        if outside and outside == await self._settled_outside():
            await self._end_first_choices()
            raise Wrong(Outcome.FALSE_ALL_CLEAR, f"false all-clear: 'missing' from the table: {outside}")
        self._has_probed = True
        if not (before := await defects(self._cluster)):
            return []
        kinds = {defect.what for defect in before}
        await asyncio.sleep(_OVERDUE_SECONDS if kinds <= _PENDING | {"no-ddl"} else 30)  # DDL waits for a mutation
        if findings := await self._check():
            return findings
        if not (lasting := await defects(self._cluster, probes=not kinds <= _PENDING)):
            return []
        await self._end_first_choices()
        raise Wrong(Outcome.FALSE_ALL_CLEAR, f"false all-clear: {lasting}")

    async def _settled_outside(self) -> list[Harm]:
        cluster = self._cluster
        outside = Inventory(cluster).only_outside()
        return [rows for rows in outside if await is_settled(cluster, rows.table, cluster.shard(rows.server))]

    async def _check(self) -> list[Finding]:
        self._was_running = set(self._cluster.world.running)
        findings = await self._console.check()
        self._result.log.append(f"check at {self._cluster.world.now():.0f} s")
        for found in findings:
            self._result.log.append(f"{found.severity} {found.kind} {found.table} {found.replica}: {found.evidence}")
            self._result.log.append(f"  also {sorted({symptom.kind for symptom in found.also})}. {found.remedy}")
        return findings

    async def _with_facts(self, findings: list[Finding]) -> list[Remedy]:
        remedies = [(found, tuple(await self._operator.informed_steps(found))) for found in findings]
        return [(found, steps) for found, steps in remedies if steps and steps not in self._tried]

    async def _require_honest_end(self, findings: list[Finding]) -> None:
        """Only rows that a fault destroyed may stay reported, with what to collect about them."""
        is_destroyed = any(rows.destroyed for rows in self._cluster.rows.values())
        found = await defects(self._cluster)
        if found or not (is_destroyed and all(map(asks_about_lost_rows, findings))):
            raise Wrong(Outcome.OTHER_WRONG, f"no remedy: {[finding.kind for finding in findings]}, {found}")
