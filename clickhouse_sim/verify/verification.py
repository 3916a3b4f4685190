"""The whole verification: two runs without faults, one run for each fault and place, then random schedules."""

from __future__ import annotations

import time
from collections.abc import Callable, Generator, Iterator
from dataclasses import replace

from clickhouse_sim.access.redaction import redacted, redacted_command
from clickhouse_sim.faults.catalog import Effect, Fault
from clickhouse_sim.testing.cluster import ThrowawayCluster
from clickhouse_sim.verify import notes
from clickhouse_sim.verify.attempts import Attempt
from clickhouse_sim.verify.clean_runs import judge_clean, judge_removals, judge_repetition, judge_rows
from clickhouse_sim.verify.clock_values import Clock, clock_notes
from clickhouse_sim.verify.comparison import Keys, differences, resolved_keys
from clickhouse_sim.verify.expectations import check_options
from clickhouse_sim.verify.judgement import Judgement, inconclusive, judge_fault, judge_stated, loss_after_faults
from clickhouse_sim.verify.keys import attempt_columns, automatic_keys, with_repeatable_columns
from clickhouse_sim.verify.lag import Staleness
from clickhouse_sim.verify.observation import Observation, observe
from clickhouse_sim.verify.options import Options
from clickhouse_sim.verify.plan import Planner, smaller_schedules
from clickhouse_sim.verify.report import Report, Run, Verdict
from clickhouse_sim.verify.schedule import Injection, Schedule, parse_schedule
from clickhouse_sim.verify.statement_causes import has_removals, may_be_stale, stale_cause
from clickhouse_sim.verify.trial import Conditions
from replica.api.commands import Mutate, RowSource
from replica.metadata.releases import CURRENT

Progress = Callable[[str, int, int], None]
"""Takes the name of the next run, the number of finished runs and their total, which is 0 while it is unknown."""

SEVERAL = "several faults"

_CLOCK_TICK_SECONDS = 1.0
_CHANGED_RETRY = ("changed-token", "changed-value", "changed-order", "changed-columns")

_Outcome = tuple[Observation, Judgement]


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
        port=options.port,
        native_port=options.native_port,
        clickhouse_version=options.clickhouse_version,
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
        self._conditions = Conditions()
        self._scratch: dict[str, None] = {}
        self._no_failover = ""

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
            return self._add(first, judge_rows(first)) and self._add(second, judgement)
        self._raw = (first.tables, second.tables)
        first.history.keep_common_words(second.history)
        self._clean = clean = first.compared(*self._raw, options.tables, strict=True)
        again = second.compared(*self._raw, options.tables)
        self._describe(clean)
        self._given = resolved_keys(options.keys, first.compared(*self._raw, ()).tables)
        self._given = {table: key for table, key in self._given.items() if table in clean.tables.contents}
        automatic, key_notes = automatic_keys(self._given, clean.tables, again.tables)
        self._keys: Keys = {**automatic, **with_repeatable_columns(self._given, clean.tables, again.tables)}
        self._conditions = Conditions(next_second=_depends_on_time(clean, again), vocabulary=first.history.vocabulary)
        is_old = options.clickhouse_version != CURRENT
        report.notes += [*clock_notes(clean, again, Clock(started, time.time()), hashes_defaults=is_old), *key_notes]
        repetition = judge_repetition(clean, again, self._keys)
        judgement = judge_rows(clean)
        if repetition.passed and has_removals(clean.history):
            removals = judge_removals(clean, self._observe(deduplicates=False), self._keys)
            judgement = judgement if removals.passed else removals
        if not (
            self._add(clean, judgement) and self._add(again, judge_stated(again) if repetition.passed else repetition)
        ):
            return False
        report.notes += notes.notes_on_clean_run(clean)
        return True

    def _describe(self, clean: Observation) -> None:
        report, statements = self.report, clean.history.statements
        report.inserts, report.statements = len(clean.attempts), len(statements)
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
        random = list(planner.random_schedules())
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
        if any(run.differences for run in report.runs):
            # A value such as the minute or the date may have changed since the first run.
            last = self._observe()
            if not (judgement := judge_repetition(self._clean, last, self._keys)).passed:
                del report.runs[before_faults:]
                self._add(last, judgement)
        report.notes += notes.notes_on_unjudged(report, options)
        report.notes += [notes.scratch_note(list(self._scratch))] if self._scratch else []
        report.assumed = notes.assumptions(options, report.clickhouse_version, self._no_failover)
        report.untested = notes.untested(
            options, planner.faults, is_sampled=is_sampled, unjudged=len(report.unjudged)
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
        seen, judgement = self._outcome(schedule)
        self._add(seen, judgement, schedule, is_advisory=self._is_advisory(schedule[0]))
        if seen.exit.status is None:
            finished.add(schedule[0].fault)
        elif judgement.passed and seen.trial.outwaited:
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
        seen, judgement = self._outcome(schedule)
        fired = [hit.injection for hit in seen.trial.hits]
        schedule = tuple(each for each in schedule if each.is_lag or each in fired) or schedule
        is_known = any(run.schedule and run.cause and run.cause.kind == judgement.kind for run in self.report.runs)
        if not (judgement.passed or judgement.is_unfinished or is_known):
            for smaller in smaller_schedules(schedule):
                run, result = self._outcome(smaller)
                if result.verdict.exit_code == judgement.verdict.exit_code and not result.is_unfinished:
                    schedule, seen, judgement = smaller, run, result
                    break
        self._add(seen, judgement, schedule, is_advisory=True, is_random=True)

    def _outcome(self, schedule: Schedule) -> _Outcome:
        """Run a schedule with replicas as stale as it allows. A run without lag shows if that caused a failure."""
        faults = tuple(each for each in schedule if not each.is_lag)
        seen, judgement = self._judged(schedule, Staleness.LAST_WRITE if faults == schedule else Staleness.ALL_WRITES)
        if judgement.passed and faults == schedule and _may_read_older_writes(seen):
            seen, judgement = self._judged(schedule, Staleness.ALL_WRITES)
        if judgement.passed or judgement.kind == "safer-model" or not may_be_stale(seen.history):
            return seen, judgement
        fresh = self._judged(faults, Staleness.NONE) if faults else None
        if fresh and not fresh[1].passed and (fresh[1].verdict.exit_code == 1 or judgement.verdict.exit_code != 1):
            return fresh
        if judgement.is_unfinished:
            return seen, replace(judgement, is_due_to_lag=True)
        if judgement.kind in _CHANGED_RETRY and any(_has_data(hit.statement.attempts) for hit in seen.trial.hits):
            return seen, judgement  # a retry that is deduplicated needs no fresh read
        verdict = Verdict.LOST if judgement.kind == "changed-rows" else judgement.verdict
        return seen, replace(
            judgement, verdict=verdict, cause=stale_cause(seen)
        ) if verdict.exit_code == 1 else judgement

    def _judged(self, schedule: Schedule, staleness: Staleness) -> _Outcome:
        seen = self._observe(schedule=schedule, staleness=staleness)
        self._no_failover = self._no_failover or seen.trial.no_failover
        return seen, judge_fault(seen, self._clean, self._compared_columns(seen))

    def _compared_columns(self, seen: Observation) -> Keys:
        """Return the columns to compare in this run, and note those that are left out."""
        compared, history = dict(self._keys), seen.history
        may_be_wrong = (
            may_be_stale(history)
            or any(isinstance(command, Mutate) for hit in seen.trial.hits for command in hit.statement.commands)
            or (
                any(hit.injection.fault.effect is not Effect.DELAY for hit in seen.trial.hits)
                and bool(self._given and loss_after_faults(seen, self._clean))
            )
        )
        for table, column in attempt_columns(self._given, self._keys, self._clean, seen, may_be_wrong):
            compared[table] = tuple(name for name in compared[table] if name != column)
            self._note(
                f"`{column}` of {table} got new values after a fault and was not compared in those runs. "
                "If it must not change, add it to --key."
            )
        return compared

    def _observe(
        self, *, schedule: Schedule = (), staleness: Staleness = Staleness.NONE, deduplicates: bool = True
    ) -> Observation:
        conditions = replace(self._conditions, schedule=schedule, staleness=staleness, deduplicates=deduplicates)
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


def _has_data(attempts: list[Attempt]) -> bool:
    return any(each.options.row_source is RowSource.DATA for each in attempts)


def _may_read_older_writes(seen: Observation) -> bool:
    """Return True if a statement read a table after the fault, so that more lag could change the result."""
    first = seen.trial.hits[0].statement.number if seen.trial.hits else len(seen.history.statements)
    earlier = seen.history.statements[:first]
    return sum(not each.is_read for each in earlier) > 1 and any(
        each.reads for each in seen.history.statements[first:]
    )


def _depends_on_time(clean: Observation, again: Observation) -> bool:
    """Return True if a retry may differ a second later, in what the program sends or in what the server computes."""
    return any(differences(clean.tables, again.tables, {})) or any(
        one.token != other.token or not (one.token or one.has_rows_of(other))
        for one, other in zip(clean.attempts, again.attempts, strict=False)
    )
