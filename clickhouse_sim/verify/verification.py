"""The whole verification: two runs without faults, one run for each fault and place, then random schedules."""

from __future__ import annotations

import os
import threading
import time
from collections.abc import Callable, Generator, Sequence
from contextlib import closing
from dataclasses import replace
from functools import partial
from hashlib import sha256
from itertools import pairwise

from clickhouse_sim import __version__
from clickhouse_sim.access.redaction import redacted, redacted_command
from clickhouse_sim.faults.catalog import Effect, Fault
from clickhouse_sim.testing.cluster import ThrowawayCluster
from clickhouse_sim.verify import notes
from clickhouse_sim.verify.experiment import Experiment, Patience
from clickhouse_sim.verify.jobs import Jobs
from clickhouse_sim.verify.judging.clean_runs import judge_clean, judge_removals, judge_repetition, judge_rows
from clickhouse_sim.verify.judging.clock_values import Clock, clock_notes
from clickhouse_sim.verify.judging.judgement import Judgement, inconclusive, judge_stated
from clickhouse_sim.verify.judging.keys import automatic_keys, with_repeatable_columns
from clickhouse_sim.verify.judging.shard_causes import skipping_read, untested_key
from clickhouse_sim.verify.judging.statement_causes import has_removals
from clickhouse_sim.verify.options import BadOptions, Options
from clickhouse_sim.verify.plan import Planner
from clickhouse_sim.verify.report import Report, Split, Verdict
from clickhouse_sim.verify.results import Result, Task, judged, result_of, run_entry
from clickhouse_sim.verify.run.observation import Observation, observe
from clickhouse_sim.verify.run.schedule import Conditions, Injection, parse_schedule
from clickhouse_sim.verify.run.shared_files import SharedFiles
from clickhouse_sim.verify.tables.comparison import differences, resolved_keys
from clickhouse_sim.verify.tables.contents import Unused
from clickhouse_sim.verify.tables.expectations import check_options
from replica.metadata.releases import CURRENT

Progress = Callable[[str, int, int], None]
"""Takes the name of the next run, the number of finished runs and their total, which is 0 while it is unknown."""

_CLOCK_TICK_SECONDS = 1.0
_BACKOFF_SHARE = 2 / 3  # of the timeout, which the daemon's other work must fit into as well


def _no_progress(name: str, done: int, total: int) -> None:
    pass


def verify(options: Options, schema: str, progress: Progress = _no_progress) -> Report:
    """`schema` is the text of `options.schema`. Raises BadOptions, and ClusterError if the port is in use."""
    *_, report = runs(options, schema, progress)
    return report


def runs(
    options: Options, schema: str, progress: Progress = _no_progress, *, only_explore: bool = False
) -> Generator[Report]:
    """As `verify`, but yield the growing report after each run. `only_explore` skips the single faults."""
    check_options(options)
    if options.schedule:
        parse_schedule(options.schedule)
    if options.jobs > 1 and (options.port or options.native_port):
        raise BadOptions("Each of the --jobs needs ports of its own: omit --port and --native-port, or --jobs")
    if options.split and options.schedule:
        raise BadOptions("--schedule is a single run, which cannot be divided: omit --split")
    with _new_cluster(options) as cluster:
        verification = _Verification(cluster, options, schema, progress)
        if verification.run_without_faults():
            with closing(verification.run_faults(only_explore=only_explore)) as steps:
                for _ in steps:
                    yield verification.report
    yield verification.report


def _new_cluster(options: Options) -> ThrowawayCluster:
    return ThrowawayCluster(
        options.replicas,
        shards=options.shards or 1,
        config=options.clickhouse_config,
        port=options.port,
        native_port=options.native_port,
        clickhouse_version=options.clickhouse_version,
        clusters=options.clusters,
        macros=options.macros,
    )


class _Verification:
    def __init__(self, cluster: ThrowawayCluster, options: Options, schema: str, progress: Progress) -> None:
        self._cluster = cluster
        self._options = options
        self._schema = schema
        self._progress = progress
        version = options.clickhouse_version
        if version == CURRENT:
            version = ".".join(cluster.sql("SELECT version()")[0][0].split(".")[:2])
        self.report = Report(redacted_command(options.command), version, options.seed)
        if options.split:
            self.report.split = Split(*options.split, _digest(options, schema), options.restart)
        self._scratch: dict[str, None] = {}
        self._no_failover = ""
        self._unused: Unused = {}

    # --- without faults ------------------------------------------------------------------------------------------

    def run_without_faults(self) -> bool:
        """Find the expected rows. Return False if there are none to rely on."""
        options, report = self._options, self.report
        self._progress("no fault", 0, 0)
        started = time.time()
        first = observe(self._cluster, options, self._schema, Conditions(), None, self._unused)
        self._describe(first)
        if not (judgement := judge_clean(first)).passed:
            return self._add_clean(first, judgement)
        # Timestamps in the rows must differ.
        tick = (first.settled_at // _CLOCK_TICK_SECONDS + 1) * _CLOCK_TICK_SECONDS
        time.sleep(max(0, tick - time.time()))
        second = observe(self._cluster, options, self._schema, Conditions(), first.stated, self._unused)
        if not (judgement := judge_clean(second)).passed:
            return self._add_clean(first, judge_rows(first, is_limited=False)) and self._add_clean(second, judgement)
        self._raw = (first.tables, second.tables)
        first.history.keep_common_words(second.history)
        self._clean = clean = first.compared(*self._raw, options.tables, strict=True)
        again = second.compared(*self._raw, options.tables)
        self._describe(clean)
        given = resolved_keys(options.keys, first.compared(*self._raw, ()).tables)
        given = {table: key for table, key in given.items() if table in clean.tables.contents}
        automatic, key_notes = automatic_keys(given, clean.tables, again.tables)
        keys = {**automatic, **with_repeatable_columns(given, clean.tables, again.tables)}
        conditions = Conditions(
            next_second=_depends_on_time(clean, again),
            flushes_at_once=not (options.until or options.until_idle) and all(map(_is_sequential, (clean, again))),
            vocabulary=first.history.vocabulary,
            only_created=first.history.only_created(),
            usual_keys=first.trial.placement.keys & second.trial.placement.keys,
        )
        backoff = options.timeout * _BACKOFF_SHARE
        self._keys = keys
        self._experiment: Callable[[Callable[[Conditions], Observation], Patience], Experiment] = (
            lambda run, patience: Experiment(run, conditions, clean, given, keys, options.routing, backoff, patience)
        )
        is_old = options.clickhouse_version != CURRENT
        report.notes += [*clock_notes(clean, again, Clock(started, time.time()), hashes_defaults=is_old), *key_notes]
        repetition = judge_repetition(clean, again, keys)
        judgement = judge_rows(clean, is_limited=bool(options.tables))
        if repetition.passed and has_removals(clean.history):
            removals = judge_removals(clean, self._observe(Conditions(deduplicates=False)), keys)
            judgement = judgement if removals.passed else removals
        if not (
            self._add_clean(clean, judgement)
            and self._add_clean(again, judge_stated(again) if repetition.passed else repetition)
        ):
            return False
        report.notes += notes.notes_on_clean_run(clean, options)
        return True

    def _describe(self, clean: Observation) -> None:
        report, statements = self.report, clean.history.statements
        report.inserts, report.statements = len(clean.attempts), len(statements)
        report.shards = [list(each.replicas) for each in self._cluster.topology.shards]
        report.rows = {table: each.rows.total() for table, each in clean.tables.contents.items()}
        report.refused = [each.summary() for each in statements if each.refusal]

    # --- with faults ---------------------------------------------------------------------------------------------

    def run_faults(self, *, only_explore: bool) -> Generator[None]:
        """Yield after each run."""
        options, report = self._options, self.report
        planner = Planner(options, self._clean.history)
        is_planned = not (only_explore or options.schedule)
        single = {fault: planner.single_faults(fault) for fault in planner.faults if is_planned}
        is_sampled = self._note_plan(planner, single)
        tasks = [Task(planner.given())] if options.schedule else []
        tasks += [Task((each,)) for fault in planner.own_faults for each in single.get(fault, ())]
        random = [*([] if only_explore else planner.flush_schedules()), *planner.random_schedules()]
        tasks += [Task(each, is_random=True) for each in random]
        report.notes += [notes.EMPTY_PART] * bool(options.split and not tasks)
        before_faults, before_notes, scratch = len(report.runs), len(report.notes), dict(self._scratch)
        started, cpu = time.monotonic(), time.process_time()
        files = SharedFiles(options.workdir)
        if note := (yield from self._run_tasks(tasks, options.jobs, files)):
            del report.runs[before_faults:], report.notes[before_notes:], report.unjudged[:]
            self._scratch, self._no_failover = scratch, ""
            self._note(note)
            yield from self._run_tasks(tasks, 1, files)
        hint = notes.jobs_hint(options, len(tasks), time.monotonic() - started, time.process_time() - cpu)
        report.hint = hint if hint and not files.changed() else ""
        report.require_a_judged_fault()
        if any(run.differences for run in report.runs):
            # A value such as the minute or the date may have changed since the first run.
            last = self._observe(Conditions())
            if not (judgement := judge_repetition(self._clean, last, self._keys)).passed:
                del report.runs[before_faults:]
                report.split = report.split and replace(report.split, promoted=0)
                self._add_clean(last, judgement)
        if (
            report.passed
            and not (options.shards or options.clickhouse_config)
            and (cause := untested_key(self._clean, self._raw[1]))
        ):
            report.runs.append(run_entry(options, (), Judgement(Verdict.INCONCLUSIVE, cause)))
        if report.passed and (cause := skipping_read(self._clean)):
            report.runs.append(run_entry(options, (), Judgement(Verdict.INCONCLUSIVE, cause)))
        report.notes += notes.notes_on_unjudged(report, restart=options.restart)
        report.notes += [notes.scratch_note(list(self._scratch))] if self._scratch else []
        if reason := self._no_failover:
            self._note(f"In some runs the program was kept on one server after a fault, because {reason}.")
        report.assumed = notes.assumptions(
            options, self._cluster.topology, report.clickhouse_version, fails_over=not reason
        )
        report.assumed += notes.assumptions_on_ddl(self._clean) + [notes.NO_SHARING] * (options.jobs > 1 and not note)
        report.untested = notes.untested(
            options, self._cluster.topology, planner.faults, is_sampled=is_sampled, unjudged=len(report.unjudged)
        )

    def _note_plan(self, planner: Planner, single: dict[Fault, list[Injection]]) -> bool:
        """Report the faults that do not run everywhere. Return True if places were sampled."""
        options, report = self._options, self.report
        if is_sampled := any(len(chosen) < len(planner.candidates(fault)) for fault, chosen in single.items()):
            report.notes.append(
                f"Some faults ran at a sample of the {report.statements:,} statements and {report.inserts:,} "
                "inserts. Choose others with --seed, or more with --max-positions."
            )
        unreached = [fault for fault, chosen in single.items() if not chosen]
        if not options.faults:
            if len(self._cluster.topology.shards) == 1:
                unreached = [each for each in unreached if not each.needs_shards]
            if names := [each.name for each in unreached if each.point and each.needs_retry]:
                report.notes.append(f"No insert reaches {', '.join(names)}.")
            return is_sampled
        for fault in (each for each in unreached if each in planner.own_faults):
            where = (
                f"no insert reaches the point {fault.point}" if fault.point else "no statement can be affected by it"
            )
            why = f"The fault did not fire: {where}{' of a replicated table' * fault.needs_replication}."
            found = inconclusive("not-fired", why, "Omit it from --faults, or use input and settings that reach it.")
            report.runs.append(run_entry(options, (Injection(fault),), found))
        return is_sampled

    def _run_tasks(self, tasks: Sequence[Task], jobs: int, files: SharedFiles) -> Generator[None, None, str]:
        """Add the results in the order of the tasks, whichever job ends first. Yield after each.

        If the jobs may have disturbed each other, stop and return a note about it. To notice that, watch the shared
        files, and repeat alone the first run with each kind of finding, and any that may have shared a checkpoint.
        """
        options, waiting, patience = self._options, list(tasks), Patience()
        confirmed: set[tuple[int, str, bool]] = set()
        expected = None
        with closing(Jobs(jobs, self._cluster, partial(_new_cluster, options), self._work)) as pool:
            while waiting:
                known = frozenset(run.cause.kind for run in self.report.runs if run.schedule and run.cause)
                if expected != (patience, known):
                    expected = patience, known
                    waiting = [replace(each, patience=patience, known=known) for each in waiting]
                    pool.expect(sorted(waiting, key=lambda each: each.schedule[0].fault.effect is not Effect.DELAY))
                task = waiting.pop(0)
                name = run_entry(options, task.schedule, inconclusive("", "", ""), is_random=task.is_random).name
                self._progress(name, len(tasks) - len(waiting) - 1, len(tasks))
                try:
                    result = pool.result(task)
                except BadOptions:
                    if jobs == 1:
                        raise
                    return notes.interference_note(f"{name} could not start")
                if jobs > 1 and len(waiting) == len(tasks) - 1 and (path := files.changed()):
                    return notes.interference_note(f"{os.path.abspath(path)} changed")
                if jobs > 1 and (result.finding not in confirmed if result.run.cause else result.may_share_state):
                    crowded, result, expected = result, pool.alone(task), None
                    if result.finding != crowded.finding:
                        return notes.interference_note(f"{name} ended as {crowded}, but alone as {result}")
                    confirmed.add(result.finding)
                self._add(result)
                patience = result.patience
                if result.ends_fault:
                    waiting = [each for each in waiting if not _is_single(each, task.schedule[0].fault)]
                    expected = None
                yield
        path = files.changed() if jobs > 1 else ""
        return path and notes.interference_note(f"{os.path.abspath(path)} changed")

    def _work(self, cluster: ThrowawayCluster, cancelled: threading.Event, task: Task) -> Result:
        experiment = self._experiment(partial(self._observe, cluster=cluster, cancelled=cancelled), task.patience)
        return result_of(self._options, experiment, task)

    def _observe(
        self,
        conditions: Conditions,
        cluster: ThrowawayCluster | None = None,
        cancelled: threading.Event | None = None,
    ) -> Observation:
        options, stated = self._options, self._clean.stated
        seen = observe(cluster or self._cluster, options, self._schema, conditions, stated, self._unused, cancelled)
        return seen.compared(*self._raw, options.tables)

    # --- the report ----------------------------------------------------------------------------------------------

    def _note(self, note: str) -> None:
        if note not in self.report.notes:
            self.report.notes.append(note)

    def _add(self, result: Result) -> None:
        (self.report.unjudged if result.is_noted else self.report.runs).append(result.run)
        for note in result.notes:
            self._note(note)
        self._scratch.update(dict.fromkeys(result.scratch))
        self._no_failover = self._no_failover or result.no_failover

    def _add_clean(self, seen: Observation, judgement: Judgement) -> bool:
        """Add a run without faults to the report, and return True if it passed."""
        self._add(judged(self._options, seen, judgement))
        return judgement.passed


def _is_single(task: Task, fault: Fault) -> bool:
    """Return True for a run of the fault at an insert or, if it is a delay, anywhere."""
    injection = task.schedule[0]
    return (
        not task.is_random and injection.fault == fault and (injection.position > 0 or fault.effect is Effect.DELAY)
    )


def _digest(options: Options, schema: str) -> str:
    """Identify a verification, without what may differ between its machines and without credentials."""
    common = replace(options, port=0, native_port=0, no_config=False)
    choice = (options.faults, options.positions, options.statements, options.max_positions, options.schedule)
    parts = (__version__, common.repeat_command("", 0), choice, options.explore, options.seed)
    return sha256(repr((*parts, redacted(schema))).encode()).hexdigest()[:16]


def _is_sequential(clean: Observation) -> bool:
    """Return True if the program waits for each statement and its rows, so that no two can share a flush."""
    pairs = pairwise(clean.history.statements)
    is_queued = any(each.is_unconfirmed or each.is_queued for each in clean.attempts)
    return not is_queued and all(one.ended is not None and one.ended <= other.started for one, other in pairs)


def _depends_on_time(clean: Observation, again: Observation) -> bool:
    """Return True if a retry may differ a second later, in what the program sends or in what the server computes."""
    return any(differences(clean.tables, again.tables, {})) or any(
        one.token != other.token or not (one.token or one.has_rows_of(other))
        for one, other in zip(clean.attempts, again.attempts, strict=False)
    )
