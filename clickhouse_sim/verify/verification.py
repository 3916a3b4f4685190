"""The whole verification: two runs without faults, one run for each fault and place, then random schedules."""

from __future__ import annotations

import time
from collections.abc import Callable, Generator, Iterator
from dataclasses import replace

from clickhouse_sim.access.redaction import redacted, redacted_command
from clickhouse_sim.faults.catalog import Fault
from clickhouse_sim.testing.cluster import ThrowawayCluster
from clickhouse_sim.verify import notes
from clickhouse_sim.verify.experiment import Experiment
from clickhouse_sim.verify.judging.clean_runs import judge_clean, judge_removals, judge_repetition, judge_rows
from clickhouse_sim.verify.judging.clock_values import Clock, clock_notes
from clickhouse_sim.verify.judging.judgement import Judgement, inconclusive, judge_stated
from clickhouse_sim.verify.judging.keys import automatic_keys, with_repeatable_columns
from clickhouse_sim.verify.judging.shard_causes import skipping_read, untested_key
from clickhouse_sim.verify.judging.statement_causes import has_removals
from clickhouse_sim.verify.options import Options
from clickhouse_sim.verify.plan import Planner, smaller_schedules
from clickhouse_sim.verify.report import Report, Run, Verdict
from clickhouse_sim.verify.run.observation import Observation, observe
from clickhouse_sim.verify.run.schedule import Conditions, Injection, Schedule, parse_schedule
from clickhouse_sim.verify.tables.comparison import differences, resolved_keys
from clickhouse_sim.verify.tables.expectations import check_options
from replica.metadata.releases import CURRENT

Progress = Callable[[str, int, int], None]
"""Takes the name of the next run, the number of finished runs and their total, which is 0 while it is unknown."""

SEVERAL = "several faults"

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
    with ThrowawayCluster(
        options.replicas,
        shards=options.shards or 1,
        config=options.clickhouse_config,
        port=options.port,
        native_port=options.native_port,
        clickhouse_version=options.clickhouse_version,
        clusters=options.clusters,
        macros=options.macros,
    ) as cluster:
        verification = _Verification(cluster, options, schema, progress)
        if verification.run_without_faults():
            for _ in verification.run_faults(only_explore=only_explore):
                yield verification.report
    yield verification.report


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
        self._scratch: dict[str, None] = {}

    # --- without faults ------------------------------------------------------------------------------------------

    def run_without_faults(self) -> bool:
        """Find the expected rows. Return False if there are none to rely on."""
        options, report = self._options, self.report
        self._progress("no fault", 0, 0)
        started = time.time()
        first = observe(self._cluster, options, self._schema, Conditions(), None)
        self._describe(first)
        if not (judgement := judge_clean(first)).passed:
            return self._add(first, judgement)
        time.sleep(_CLOCK_TICK_SECONDS - time.time() % _CLOCK_TICK_SECONDS)  # so that timestamps in rows differ
        second = observe(self._cluster, options, self._schema, Conditions(), first.stated)
        if not (judgement := judge_clean(second)).passed:
            return self._add(first, judge_rows(first, is_limited=False)) and self._add(second, judgement)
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
            vocabulary=first.history.vocabulary,
            only_created=first.history.only_created(),
            usual_keys=first.trial.placement.keys & second.trial.placement.keys,
        )
        backoff = options.timeout * _BACKOFF_SHARE
        self._experiment = Experiment(
            self._observe, conditions, clean, given, keys, options.routing, backoff, self._note
        )
        is_old = options.clickhouse_version != CURRENT
        report.notes += [*clock_notes(clean, again, Clock(started, time.time()), hashes_defaults=is_old), *key_notes]
        repetition = judge_repetition(clean, again, keys)
        judgement = judge_rows(clean, is_limited=bool(options.tables))
        if repetition.passed and has_removals(clean.history):
            removals = judge_removals(clean, self._observe(Conditions(deduplicates=False)), keys)
            judgement = judgement if removals.passed else removals
        if not (
            self._add(clean, judgement) and self._add(again, judge_stated(again) if repetition.passed else repetition)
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

    def run_faults(self, *, only_explore: bool) -> Iterator[None]:
        """Yield after each run."""
        options, report = self._options, self.report
        planner = Planner(options, self._clean.history)
        single = {} if only_explore or options.schedule else {f: planner.single_faults(f) for f in planner.faults}
        is_sampled = self._note_plan(planner, single)
        plan: list[Schedule] = [planner.given()] if options.schedule else []
        plan += [(each,) for injections in single.values() for each in injections]
        random = [*([] if only_explore else planner.flush_schedules()), *planner.random_schedules()]
        before_faults, total = len(report.runs), len(plan) + len(random)
        finished: set[Fault] = set()
        for done, schedule in enumerate(plan):
            if not (schedule[0].position and schedule[0].fault in finished):
                self._progress(self._run(schedule, inconclusive("", "", "")).name, done, total)
                self._run_planned(schedule, finished)
                yield
        for done, schedule in enumerate(random, start=len(plan)):
            self._progress(f"schedule {done - len(plan) + 1}", done, total)
            self._explore(schedule)
            yield
        if not any(run.position or run.statement or run.schedule for run in report.runs):
            report.runs, report.unjudged = report.runs + report.unjudged, []  # a pass needs one survived failure
        if any(run.differences for run in report.runs):
            # A value such as the minute or the date may have changed since the first run.
            last = self._observe(Conditions())
            if not (judgement := judge_repetition(self._clean, last, self._experiment.keys)).passed:
                del report.runs[before_faults:]
                self._add(last, judgement)
        if (
            report.passed
            and not (options.shards or options.clickhouse_config)
            and (cause := untested_key(self._clean, self._raw[1]))
        ):
            report.runs.append(self._run((), Judgement(Verdict.INCONCLUSIVE, cause)))
        if report.passed and (cause := skipping_read(self._clean)):
            report.runs.append(self._run((), Judgement(Verdict.INCONCLUSIVE, cause)))
        report.notes += notes.notes_on_unjudged(report, options)
        report.notes += [notes.scratch_note(list(self._scratch))] if self._scratch else []
        if reason := self._experiment.no_failover:
            self._note(f"In some runs the program was kept on one server after a fault, because {reason}.")
        report.assumed = notes.assumptions(
            options, self._cluster.topology, report.clickhouse_version, fails_over=not reason
        )
        report.assumed += notes.assumptions_on_ddl(self._clean)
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
            if names := [each.name for each in unreached if each.point and not each.is_advisory]:
                report.notes.append(f"No insert reaches {', '.join(names)}.")
            return is_sampled
        for fault in unreached:
            where = (
                f"no insert reaches the point {fault.point}" if fault.point else "no statement can be affected by it"
            )
            why = f"The fault did not fire: {where}{' of a replicated table' * fault.needs_replication}."
            found = inconclusive("not-fired", why, "Omit it from --faults, or use input and settings that reach it.")
            report.runs.append(self._run((Injection(fault),), found))
        return is_sampled

    def _run_planned(self, schedule: Schedule, finished: set[Fault]) -> None:
        """`finished` collects the faults that need not run at further inserts."""
        seen, judgement = self._experiment.outcome(schedule)
        is_advisory = self._is_advisory(schedule[0])
        if judgement.kind == "not-fired" and schedule[0].fault.needs_shards and not self._is_exact:
            is_advisory = True  # a key that is new in every run has sent these rows to other shards
        self._add(seen, judgement, schedule, is_advisory=is_advisory)
        if seen.exit.status is None and not (is_advisory or judgement.is_due_to_lag):  # the verdict is no pass
            finished.add(schedule[0].fault)
        elif judgement.passed and seen.trial.faults.outwaited:
            finished.add(schedule[0].fault)
            self._note(
                f"The program waited {self._options.delay:g} s for the slow response, so that fault did not run at "
                "later inserts. To test its timeout, raise --delay above it."
            )

    @property
    def _is_exact(self) -> bool:
        """True if the user chose the runs so precisely that every unfinished one counts."""
        return bool(self._options.schedule or (self._options.faults and self._options.statements))

    def _is_advisory(self, injection: Injection) -> bool:
        """A program need not finish under a fault that the user did not ask for, unless it is one of an insert."""
        options, fault = self._options, injection.fault
        if self._is_exact:
            return False
        return fault.name not in options.faults if fault.is_advisory else not injection.position

    def _explore(self, schedule: Schedule) -> None:
        """Run a random schedule. Reduce the first failure of each kind to the fewest faults that still fail."""
        seen, judgement = self._experiment.outcome(schedule)
        fired = [hit.injection for hit in seen.trial.faults.hits]
        schedule = tuple(each for each in schedule if each.is_lag or each in fired) or schedule
        is_known = any(run.schedule and run.cause and run.cause.kind == judgement.kind for run in self.report.runs)
        if not (judgement.passed or judgement.is_unfinished or is_known):
            for smaller in smaller_schedules(schedule):
                run, result = self._experiment.outcome(smaller)
                if result.verdict.exit_code == judgement.verdict.exit_code and not result.is_unfinished:
                    schedule, seen, judgement = smaller, run, result
                    break
        self._add(seen, judgement, schedule, is_advisory=True, is_random=True)

    def _observe(self, conditions: Conditions) -> Observation:
        seen = observe(self._cluster, self._options, self._schema, conditions, self._clean.stated)
        return seen.compared(*self._raw, self._options.tables)

    # --- the report ----------------------------------------------------------------------------------------------

    def _note(self, note: str) -> None:
        if note not in self.report.notes:
            self.report.notes.append(note)

    def _add(
        self,
        seen: Observation,
        judgement: Judgement,
        schedule: Schedule = (),
        *,
        is_advisory: bool = False,
        is_random: bool = False,
    ) -> bool:
        """Add a run to the report, and return True if it passed."""
        run = self._run(schedule, judgement, is_random=is_random)
        run = replace(
            run,
            exit_status=seen.exit.status,
            program_seconds=round(seen.exit.seconds, 3),
            restarts=seen.exit.restarts,
        )
        if not judgement.passed:
            statements = tuple(each.summary() for each in seen.history.statements)
            run = replace(
                run, output=redacted(seen.exit.output), steps=tuple(seen.history.steps), statements=statements
            )
        is_noted = judgement.is_unfinished and (
            is_advisory or (judgement.is_due_to_lag and not (self._is_exact or schedule[0].is_lag))
        )
        (self.report.unjudged if is_noted else self.report.runs).append(run)
        for table in judgement.error_logs:
            self._note(f"{table} gets rows only after a fault, as an error log does, and was not compared.")
        kept = {*judgement.error_logs, *(each.table for each in judgement.differences)}
        self._scratch.update(dict.fromkeys(name for name in seen.leftovers.contents if name not in kept))
        return judgement.passed

    def _run(self, schedule: Schedule, judgement: Judgement, *, is_random: bool = False) -> Run:
        text = ",".join(map(str, schedule)) if is_random or self._options.schedule else ""
        fault, position, statement = SEVERAL if text else "", 0, 0
        if len(schedule) == 1:
            fault, position, statement = schedule[0].fault.name, schedule[0].position, schedule[0].statement
        repeat = self._options.repeat_command(fault, position, statement, text)
        found = tuple(judgement.differences)
        return Run(
            fault, position, judgement.verdict, repeat, judgement.cause, found, statement=statement, schedule=text
        )


def _depends_on_time(clean: Observation, again: Observation) -> bool:
    """Return True if a retry may differ a second later, in what the program sends or in what the server computes."""
    return any(differences(clean.tables, again.tables, {})) or any(
        one.token != other.token or not (one.token or one.has_rows_of(other))
        for one, other in zip(clean.attempts, again.attempts, strict=False)
    )
