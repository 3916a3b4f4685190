"""The whole verification: two runs without faults, then runs until every cell of the plan is decided."""

from __future__ import annotations

import sys
import time
from collections.abc import Callable, Collection, Generator, Iterator, Mapping, Sequence
from contextlib import ExitStack, closing
from dataclasses import dataclass, field, replace
from functools import partial
from hashlib import sha256

from clickhouse_sim import __version__
from clickhouse_sim.access.redaction import learn, learn_command, without_passwords
from clickhouse_sim.faults.catalog import FAULTS, Effect, Fault
from clickhouse_sim.verify.backends import Backend
from clickhouse_sim.verify.backends.authority import Authority
from clickhouse_sim.verify.backends.model.backend import ModelBackend
from clickhouse_sim.verify.backends.proxy.backend import ServerBackend
from clickhouse_sim.verify.coverage import (
    BUDGET,
    NO_BASELINE,
    NO_RESTART,
    NOT_AVAILABLE,
    NOT_RUN,
    NOT_SELECTED,
    OTHER_PART,
    Cells,
    Verdict,
)
from clickhouse_sim.verify.history.conditions import Conditions, OtherClientConditions, StatementConditions
from clickhouse_sim.verify.history.observation import Observation
from clickhouse_sim.verify.history.schedule import Injection, parse_schedule
from clickhouse_sim.verify.history.tables import Stated
from clickhouse_sim.verify.judge.causes.findings import cause_of
from clickhouse_sim.verify.judge.clean_runs import (
    judge_clean,
    judge_repetition,
    judge_rows,
    remembers_progress,
    with_other_addresses,
)
from clickhouse_sim.verify.judge.judgement import Judgement, inconclusive
from clickhouse_sim.verify.judge.rules.migration import is_migration
from clickhouse_sim.verify.judge.tables.live_tables import live_tables
from clickhouse_sim.verify.migration.preparation import Prepared, prepare
from clickhouse_sim.verify.options import Options, without_password
from clickhouse_sim.verify.options.errors import BadOptions
from clickhouse_sim.verify.program.daemon import daemon_advice
from clickhouse_sim.verify.program.inputs import env_file_texts
from clickhouse_sim.verify.program.observe import Work, observe
from clickhouse_sim.verify.program.processes.watchdog import watchdog
from clickhouse_sim.verify.program.recovery import runner_command
from clickhouse_sim.verify.program.sources.choice import parse_source
from clickhouse_sim.verify.report import SEVERAL, Cause, Report, Run, Split, VariantRuns
from clickhouse_sim.verify.search.baseline import Baseline
from clickhouse_sim.verify.search.execution.execution import Execution
from clickhouse_sim.verify.search.execution.jobs import Backends
from clickhouse_sim.verify.search.execution.shortcuts import Mode, Shortcuts
from clickhouse_sim.verify.search.migration_rules import check_migration
from clickhouse_sim.verify.search.plan.stages import Purpose, Stages
from clickhouse_sim.verify.search.plan.sweeps import Decision
from clickhouse_sim.verify.search.plan.table import Ending, Plan, tabulated
from clickhouse_sim.verify.search.progress import Progress, Watcher
from clickhouse_sim.verify.search.remarks import (
    assumptions,
    check_sources,
    gaps_of_tasks,
    notes_of_baseline,
    notes_of_tasks,
    service_gaps,
    services_of,
    unstated_deployment,
)
from clickhouse_sim.verify.search.scheduling.ports import Disturbed
from clickhouse_sim.verify.search.scheduling.scheduler import Scheduler
from clickhouse_sim.verify.search.tasks import Result, Task, run_entry
from clickhouse_sim.verify.search.time_limit import TimeLimit
from clickhouse_sim.verify.search.variants.variants import VARIANTS
from replica.definition.metadata.releases import CURRENT

_CLOCK_TICK_SECONDS = 1.0
_NOTICEABLE_BACKOFF_SECONDS = 0.4
_FEW_INSERTS = 3
_RUNS_BEFORE_FORECAST = 12
_CONCURRENT_RUNS_BEFORE_FORECAST = 24  # the first ones include the start of the jobs
_IF_DISTURBED = "Keep the program's files in CHSIM_STATE_DIR. If it shares anything else, begin with --jobs 1 --cold."
_IF_NOT_ISOLATED = "--isolated may be untrue: name every topic, group, key and table after $CHSIM_RUN_ID."
_NOT_RUN = Cells(SEVERAL, Verdict.INCONCLUSIVE, NOT_RUN)


class Interrupted(KeyboardInterrupt):
    """`report` has the cells that were decided until then. It never passes."""

    def __init__(self, report: Report) -> None:
        self.report = report


def _no_progress(name: str, done: int, total: int) -> None:
    pass


def verify(
    options: Options, schema: str, progress: Progress = _no_progress, watcher: Watcher | None = None
) -> Report:
    """`schema` is the text of `options.schema`. Raises BadOptions, and ClusterError if the port is in use."""
    *_, report = runs(options, schema, progress, watcher)
    return report


def runs(
    options: Options, schema: str, progress: Progress = _no_progress, watcher: Watcher | None = None
) -> Generator[Report]:
    """As `verify`, but yield the growing report after each task."""
    if sys.platform != "linux":
        raise BadOptions(
            f"chsim verify needs Linux to watch a program's files and connections, and this is {sys.platform}. "
            "Run it in a Linux container or virtual machine, or in CI"
        )
    schedule = parse_schedule(options.schedule) if options.schedule else ()
    _check_servers(options, schedule)
    for source in options.sources:
        parse_source(source)
    if options.linger and not options.is_daemon:
        raise BadOptions("--linger delays the stop of a daemon: add --until or --until-idle, or omit it")
    named_faults = {*options.faults, *(each.fault.name for each in schedule)}
    if options.is_daemon and (options.second_copy or "second-copy" in named_faults):
        raise BadOptions("second-copy needs a program that exits: omit it, or --until, --until-idle and --driver")
    if options.split and options.schedule:
        raise BadOptions("--schedule is a single run, which cannot be divided: omit --split")
    for sql in (schema, options.until, *options.assertions):
        learn(sql)
    scripts = (options.setup, options.teardown, options.more_input, options.driver, options.second_copy)
    for script in (*scripts, *env_file_texts(options)):
        learn(script)
    learn_command(options.command)
    backend_type: Callable[[Options, str, Authority], Backend] = ServerBackend if options.against else ModelBackend
    limit, prepared = TimeLimit(options), None
    if options.migration:
        prepared = prepare(options.migration, options)
        options, schema = prepared.options, prepared.schema
        if not (options.script and options.script.steps):
            yield _without_statements(prepared)
            return
    with ExitStack() as stack:
        folder = stack.enter_context(watchdog()).state
        if options.script:
            options = replace(options, command=runner_command(options.script, options.database, folder))
        authority = Authority(folder)
        create = partial(backend_type, options, schema, authority)
        create_concurrent = partial(backend_type, replace(options, port=0, native_port=0), schema, authority)
        backends = stack.enter_context(closing(Backends(create, create_concurrent)))
        shortcuts = stack.enter_context(closing(Shortcuts(options)))
        with backends.borrowed() as backend:
            report = Report(options.shown_command, backend.version(), options.seed)
        report.accepted = [*options.accept, NOT_SELECTED, OTHER_PART, NO_RESTART]
        if options.against:
            report.against = [without_password(url).partition("?")[0] for url in options.against]
            report.accepted.append(NOT_AVAILABLE)
        report.stated = [
            flag for flag, given in (("--expect", options.expect), ("--assert", options.assertions)) if given
        ]
        if options.split:
            report.split = Split(*options.split, _digest(options, schema), options.is_restarted)
        verification = _Verification(options, report, backends, shortcuts, limit, progress, watcher or Watcher())
        try:
            if prepared:
                report.migration = prepared.summary
                verification.add_gaps(_gaps_of_files(prepared))
            with backends.borrowed() as backend:
                baseline = verification.run_without_faults(backend)
            if baseline:
                yield from verification.run_faults(baseline)
        except KeyboardInterrupt:
            if not report.gaps()[NOT_RUN]:
                report.coverage.append(_NOT_RUN)
            report.notes.append("The verification was interrupted.")
            raise Interrupted(report) from None
        finally:
            verification.count_work()
            report.notes += shortcuts.unrestored()
    yield report


def _without_statements(prepared: Prepared) -> Report:
    """Return the report for a folder that has nothing new to apply."""
    options, gaps = prepared.options, _gaps_of_files(prepared)
    report = Report(
        options.shown_command, "", options.seed, accepted=list(options.accept), migration=prepared.summary
    )
    report.coverage = [Cells("", Verdict.EXACTLY_ONCE), *map(_cell_of, gaps)]
    report.set_runs(gaps)
    if options.split:
        report.split = Split(*options.split, _digest(options, ""), options.is_restarted)
    return report


def _gaps_of_files(prepared: Prepared) -> list[Run]:
    return [
        Run("", 0, Verdict.INCONCLUSIVE, "", cause, gap=cause.kind, location=location)
        for location, cause in prepared.gaps
    ]


def _check_servers(options: Options, schedule: Sequence[Injection]) -> None:
    """Raise BadOptions unless the options fit the backend."""
    if not options.against:
        if options.database and not options.migration:
            raise BadOptions("--database protects the other tables of a real server: add --against, or omit it")
        return
    if (options.jobs or 1) > 1:
        raise BadOptions("With --against, omit --jobs. To run in parallel, give each part of --split a --database")
    if options.clickhouse_version == CURRENT:  # it asks for nothing that the servers could lack
        options = replace(options, clickhouse_version=None)
    if options != options.on_servers(options.against):
        raise BadOptions(
            "--replicas, --shards, --clickhouse-version, --clickhouse-config, --deployment, --cluster and --macro "
            "describe the model. Omit them with --against, and repeat it for each replica. With one server, "
            "--replicas 1 states that production has no other"
        )
    for fault in (*map(FAULTS.__getitem__, options.faults), *(cell.fault for cell in schedule)):
        if fault.needs_model:
            raise BadOptions(f"The fault {fault.name} is not available on a real server: omit it, or --against")


@dataclass
class _Verification:
    options: Options
    report: Report
    backends: Backends
    shortcuts: Shortcuts
    limit: TimeLimit
    progress: Progress
    watcher: Watcher
    fixed: list[Run] = field(default_factory=list)  # the entries that no task makes, each of which is one cell
    work: Work = field(default_factory=Work)
    restarted: str = ""  # why the shortcuts were given up
    seconds_for_plan: float = 0.0  # the latest estimate, or 0 if no task has started

    def run_without_faults(self, backend: Backend) -> Baseline | None:
        """Run the program twice, and judge both runs. Return None if there are no expected rows to rely on."""
        options, report = self.options, self.report
        self.progress("no fault", 0, 0)
        if not (first := self._first_run(backend)):
            return None
        self.shortcuts.prepare(backend, first)
        if not self.shortcuts.why_unwatched:
            check_sources(options, first)
        if not (second := self._second_run(backend, first)):
            return None
        checked = check_migration(backend, second, options.script, partial(self._restore, backend))
        if self.shortcuts.find_checkpoints(partial(self._work_of_a_run, backend, first)):
            return self.run_without_faults(backend)
        baseline = Baseline(options, first, second, self.work)
        clean, again = baseline.clean, baseline.again
        self._describe(clean)
        report.notes += baseline.notes
        report.changes = checked.changes
        judgements = baseline.judgements(backend, self.shortcuts.launcher())
        if not (self._add_clean(clean, judgements[0]) and self._add_clean(again, judgements[1])):
            return None
        if broken := [judgement for judgement in checked.judgements if judgement.is_wrong]:
            for judgement in broken:
                self._add_clean(again, judgement)
            return None
        report.notes += notes_of_baseline(options, clean)
        unchecked = [judgement.reason for judgement in checked.judgements if judgement.reason]
        self.add_gaps(list(map(self._gap, [*unchecked, *baseline.gaps(checked.merging)])))
        return baseline

    def _restore(self, backend: Backend) -> None:
        """Leave the tables as the schema and the setup make them, by a run that sends nothing."""
        observe(backend, replace(self.options, command=("/bin/sh", "-c", ":")), Conditions(), Stated())

    def add_gaps(self, gaps: Sequence[Run]) -> None:
        """Add gaps that are known before any fault. Those of a migration are shown at once, and end `--fail-fast`."""
        self.fixed += gaps
        for run in gaps:
            if self.options.script and run.gap and run.gap not in self.options.accept:
                self.watcher.found(run)
                self.limit.has_early_gap = True

    def _work_of_a_run(self, backend: Backend, first: Observation) -> tuple[int | None, int, int]:
        """Run the program without faults. Return its exit status, and the numbers of its writes and inserted rows."""
        seen = self._observe(backend, Conditions(), first.stated)
        writes = sum(not statement.is_read for statement in seen.history.statements)
        return seen.exit.status, writes, sum(attempt.block.num_rows for attempt in seen.attempts)

    def _first_run(self, backend: Backend) -> Observation | None:
        """Return the first run if it is usable. Otherwise add it to the report."""
        first = self._observe(backend, Conditions(), None)
        if first.exit.status and self.shortcuts.has_timer:  # only later starts are shielded from its signal
            first = self._observe(backend, Conditions(), None)
        elsewhere = self.shortcuts.take_addresses()
        self._describe(first)
        judgement = judge_clean(first)
        if judgement.passed and elsewhere and not first.attempts:  # it may have emptied a table, and filled another
            judgement = judge_rows(first)
        if judgement.passed:
            return first
        self._add_clean(first, with_other_addresses(judgement, first, elsewhere))
        return None

    def _second_run(self, backend: Backend, first: Observation) -> Observation | None:
        """Return a run in a later second if it is usable. Otherwise report it, or a mistake in the first run."""
        tick = (first.settled_at // _CLOCK_TICK_SECONDS + 1) * _CLOCK_TICK_SECONDS  # timestamps must differ
        time.sleep(max(0, tick - time.time()))
        conditions = Conditions(
            statements=StatementConditions(is_migration=is_migration(first)),
            others=OtherClientConditions(sampled=list(live_tables(self.options, first))),
        )
        second = self._observe(backend, conditions, first.stated)
        judgement = judge_clean(second)
        is_only_ddl = judgement.passed and first.attempts and not second.attempts
        if judgement.passed and not is_only_ddl:
            return second
        if is_only_ddl or (judgement.reason and judgement.reason.kind == "no-inserts"):
            judgement = remembers_progress(self.shortcuts.take_addresses())
        if self._add_clean(first, judge_rows(first)):
            self._add_clean(second, judgement)
        return None

    def _observe(self, backend: Backend, conditions: Conditions, first: Stated | None) -> Observation:
        launcher = self.shortcuts.launcher(is_first=first is None)
        seen = observe(backend, self.options, conditions, first, launcher=launcher)
        if launcher.monitor:
            launcher.monitor.check()
        return self.work.counted(seen)

    def count_work(self) -> None:
        report, work = self.report, self.work
        report.executions, report.starts = work.executions.total(), work.starts
        report.executed_statements = work.statements
        report.variants = [VariantRuns.of(v.name, v.description, work.executions[v.name]) for v in VARIANTS]

    def _gap(self, cause: Cause) -> Run:
        return run_entry(self.options, (), Judgement(Verdict.INCONCLUSIVE, gap=cause.kind), cause)

    def _describe(self, clean: Observation) -> None:
        report, statements = self.report, clean.history.statements
        report.command = self.options.shown_command  # the run has shown its tables and passwords
        report.inserts, report.statements = len(clean.attempts), len(statements)
        report.shards = [list(shard.replicas) for shard in clean.topology.shards]
        report.rows = {table: contents.rows.total() for table, contents in clean.tables.contents.items()}
        report.sent = [statement.summary() for statement in statements]
        report.refused = [summary for summary in report.sent if summary.error]

    def _add_clean(self, seen: Observation, judgement: Judgement) -> bool:
        """Add a run without faults, and return True if it is right. No gap of such a run can be accepted."""
        judgement = replace(judgement, gap=NO_BASELINE) if judgement.gap else judgement
        cause = cause_of(seen, seen, judgement, self.options)
        self.fixed.append(run_entry(self.options, (), judgement, cause, seen))
        self.report.coverage = [*map(_cell_of, self.fixed), _NOT_RUN]
        self.report.set_runs(self.fixed)
        return judgement.passed

    def run_faults(self, baseline: Baseline) -> Generator[Report]:
        options, report = self.options, self.report
        plan = Plan(options, baseline.clean, baseline.again, baseline.places, list(baseline.live_tables))
        if options.faults:
            self.fixed += [self._without_place(fault) for fault, cells in plan.own.items() if not cells]
        others = plan.other_clients()
        report.live_tables = [cell.table for cell in others if cell.table]
        with self.backends.borrowed() as backend:
            for seen, judgement in baseline.run_serially(backend, self.shortcuts.serial_launcher(), others):
                cause = cause_of(seen, baseline.clean, judgement, options)
                self.add_gaps([run_entry(options, seen.conditions.schedule, judgement, cause, seen)])
            mode = self.shortcuts.choose(baseline, backend, sum(map(len, plan.own.values())))
        report.hint = self.shortcuts.hint
        report.why_serial, report.why_cold = self.shortcuts.why_serial, self.shortcuts.why_cold
        report.notes += self.shortcuts.notes
        try:
            results = yield from self._collect(plan, baseline, mode)
        except Disturbed as event:
            advice = _IF_NOT_ISOLATED if options.isolated else _IF_DISTURBED
            self.restarted = f"verify started over, one at a time and cold, because {event}. {advice}"
            report.notes.append(self.restarted)
            report.why_serial, report.why_cold = report.why_serial or str(event), report.why_cold or str(event)
            self._tabulate(plan, baseline, Stages(options, plan, baseline.clean.history), {})
            self._observe_again(baseline)  # without a watch, it takes up the files that cancelled copies have left
            results = yield from self._collect(
                plan, baseline, Mode(baseline.run_seconds, self.shortcuts.serial_launcher())
            )
        if report.migration and report.migration.assumes_one_server and report.verdict.exit_code != 1:
            self._add_deployment_gap(baseline.clean)
        report.notes += notes_of_tasks(results, self.seconds_for_plan if report.gaps()[BUDGET] else 0.0)
        topology = baseline.clean.topology
        report.assumed += assumptions(options, topology, report.clickhouse_version, results, report.live_tables)
        # A value such as the date may have changed since the start.
        if any(run.differences for run in report.runs) and (self.limit.has_finding or self.limit.seconds_left()):
            last = self._observe_again(baseline)
            if not (judgement := judge_repetition(baseline.clean, last, baseline.keys)).passed:
                self._add_clean(last, judgement)

    def _add_deployment_gap(self, clean: Observation) -> None:
        """One server cannot show a stale read, which the same files would have on Cloud."""
        if cause := unstated_deployment(clean):
            gap = self._gap(cause)
            self.fixed.append(gap)
            self.report.coverage.append(_cell_of(gap))
            self.report.set_runs([*self.report.runs, *self.report.unjudged, gap])

    def _without_place(self, fault: Fault) -> Run:
        """Return the gap for a fault that `--faults` names, but that can fire nowhere in this program."""
        where = "no statement can be affected by it"
        remedy = "Omit it from --faults, or use input and settings that reach it."
        if fault.effect is Effect.LIVE_INSERT:
            where, remedy = "no table has a live writer", "Name one with --live TABLE."
        elif fault.needs_sent_status:
            where = "the client asks for no progress headers, so every error has its own status"
        elif fault.status:
            where = self.shortcuts.why_unwatched or "no service that verify can fault gets requests in plain HTTP/1.1"
        elif fault.hits_source:
            where = self.shortcuts.why_unwatched or "no request to another service can have it"
        elif fault.point:
            where = f"no insert reaches the point {fault.point}"
        why = f"The fault did not fire: {where}{' of a replicated table' if fault.needs_replication else ''}."
        gap = inconclusive("not-fired", why, remedy)
        return run_entry(self.options, (Injection(fault),), gap, gap.reason)

    def _observe_again(self, baseline: Baseline) -> Observation:
        with self.backends.borrowed() as backend:
            return baseline.observe(backend, self.shortcuts.serial_launcher(), Conditions())

    def _collect(self, plan: Plan, baseline: Baseline, mode: Mode) -> Generator[Report, None, list[Result]]:
        """Return the results in the order of the plan. Raises Disturbed."""
        stages = Stages(self.options, plan, baseline.clean.history, jobs=mode.capacity.jobs)
        self.report.jobs, self.report.warm_starts = mode.capacity.jobs, mode.is_warm
        results: dict[Task, Result] = {}
        earlier_runs = self.work.executions.total()

        def show_progress(name: str) -> None:
            needed = scheduler.seconds_needed()
            self.seconds_for_plan = self.limit.seconds_used() + needed
            self.watcher.estimated(min(self.limit.seconds_left(), needed), needed)
            self.watcher.ran(earlier_runs + scheduler.runs)
            self.progress(name, *self.report.progress())

        self._tabulate(plan, baseline, stages, results)
        execution = Execution(self.options, baseline, mode, self.limit)
        workload, ports = execution.workload(), execution.ports(self.backends)
        scheduler = Scheduler(self.options, stages, workload, ports, self.limit, show_progress, self.watcher.found)
        has_forecast = False
        enough_runs = _CONCURRENT_RUNS_BEFORE_FORECAST if mode.is_concurrent else _RUNS_BEFORE_FORECAST
        with closing(scheduler.results()) as finished:
            for task, result in finished:
                results = dict(sorted([*results.items(), (task, result)], key=lambda pair: pair[0].number))
                if workload.durations.is_measured and scheduler.runs >= enough_runs and not has_forecast:
                    has_forecast, advice = True, self._advice(mode, workload.durations.backoff)
                    advice = " ".join([advice, *daemon_advice(self.options)])
                    self.watcher.forecast(scheduler.seconds_needed(), self.report.progress()[1], advice)
                if result.decisions:
                    self._tabulate(plan, baseline, stages, results)
                    yield self.report
        self._tabulate(plan, baseline, stages, results)
        return list(results.values())

    def _advice(self, mode: Mode, backoff: float) -> str:
        """Return what would shorten the verification."""
        if reason := self.restarted or self.report.hint:
            return reason
        if self.options.has_small_plan:
            return ""
        ways = ["more cores" if mode.is_concurrent else "concurrent runs"]
        if backoff > _NOTICEABLE_BACKOFF_SECONDS:
            ways.append("a shorter backoff")
        if self.report.inserts > _FEW_INSERTS:
            ways.append("fewer batches")
        return f"It would be quicker with {' or '.join(reversed(ways))}."

    def _tabulate(self, plan: Plan, baseline: Baseline, stages: Stages, results: dict[Task, Result]) -> None:
        """Rebuild the report's coverage and runs from the results so far. Whatever has not run is a gap."""
        decisions = [decision for result in results.values() for decision in result.decisions]
        cut_gap = BUDGET if self.limit.is_budget else NOT_RUN
        endings = _endings([*_undecided(results, cut_gap), *decisions], stages.leaders)
        self._name_services(plan, baseline, results.values())
        gaps = [*service_gaps(self.options, self.report), *gaps_of_tasks(results.values())]
        fixed = [*self.fixed, *map(self._gap, gaps)]
        whole_runs = [*fixed, *(decision.run for decision in decisions if decision.run and not decision.cells)]
        self.report.coverage = [
            *map(_cell_of, whole_runs),
            *tabulated(plan.open_table() | endings),
            *_open_combinations(stages, results, cut_gap),
        ]
        self.report.set_runs([*fixed, *(decision.run for decision in decisions if decision.run)])
        self.count_work()

    def _name_services(self, plan: Plan, baseline: Baseline, results: Collection[Result]) -> None:
        report, shortcuts = self.report, self.shortcuts
        report.services = list(services_of(plan, (baseline.clean, baseline.again), results, shortcuts.why_unwatched))
        report.why_unwatched = shortcuts.why_unwatched


def _undecided(results: Mapping[Task, Result], gap: str) -> Iterator[Decision]:
    """Yield a gap for the cells that the time limit has cut from each task. Probes have no cells of their own."""
    for task, result in results.items():
        if result.is_cut and not task.is_combination and task.purpose is not Purpose.PROBES:
            cells = set(task.cells).difference(*(decision.cells for decision in result.decisions))
            yield Decision(tuple(cells), Verdict.INCONCLUSIVE, gap)


def _endings(decisions: Sequence[Decision], leaders: Mapping[Injection, Injection]) -> dict[Injection, Ending]:
    """Return how each cell ended. Where runs disagree, the worst counts. A cell without a run follows its leader."""
    decided: dict[Injection, Ending] = {}
    for decision in sorted(decisions, key=lambda decision: decision.verdict.severity):
        decided |= dict.fromkeys(decision.cells, Ending(decision.verdict, decision.gap, decision.is_equivalent))
    alike = {cell: decided[leader].following(leader) for cell, leader in leaders.items() if leader in decided}
    return alike | decided


def _open_combinations(stages: Stages, results: Mapping[Task, Result], gap: str) -> list[Cells]:
    """Return a gap for each combination of faults that has not run, or that the time limit has cut."""
    ended = [result for task, result in results.items() if task.is_combination]
    waiting = [_NOT_RUN] * (len(stages.combinations) - len(ended))
    return waiting + [replace(_NOT_RUN, gap=gap) for result in ended if result.is_cut]


def _cell_of(run: Run) -> Cells:
    return Cells(SEVERAL if run.schedule else run.fault, run.verdict, run.gap)


def _digest(options: Options, schema: str) -> str:
    """Identify a verification, without what may differ between its machines and without credentials."""
    common = replace(
        options, port=0, native_port=0, no_config=False, against=("",) * len(options.against), database=""
    )
    common = replace(common, jobs=None, cold=False, isolated=False)
    if options.script:  # the schema has rows with recent times
        schema = ";".join(step.sql for step in options.script.steps)
    choice = (options.faults, options.positions, options.statements, options.max_positions, options.schedule)
    parts = (__version__, common.repeat_command("", 0), choice, options.explore, options.seed, options.exhaustive)
    return sha256(repr((*parts, without_passwords(schema))).encode()).hexdigest()[:16]
