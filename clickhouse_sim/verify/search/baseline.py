"""Judge the runs without faults, and derive from them the expected rows, the places and the conditions."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Sequence, Set
from dataclasses import replace
from functools import partial
from itertools import pairwise

from clickhouse_sim.verify.backends import Backend
from clickhouse_sim.verify.history.conditions import (
    BalancerConditions,
    ClockConditions,
    Conditions,
    LagConditions,
    ProcessConditions,
    ServerConditions,
    SourceConditions,
    StatementConditions,
)
from clickhouse_sim.verify.history.observation import Observation
from clickhouse_sim.verify.history.places import Places
from clickhouse_sim.verify.history.schedule import Injection
from clickhouse_sim.verify.history.scope import CURRENT_TIME
from clickhouse_sim.verify.history.tables import Tables
from clickhouse_sim.verify.history.usual_rows import UsualRows
from clickhouse_sim.verify.judge.clean_runs import (
    CLIENT_TIMEOUT,
    has_removals,
    judge_deduplication,
    judge_lingering,
    judge_removals,
    judge_repetition,
    judge_rows,
    suspect_inserts,
)
from clickhouse_sim.verify.judge.gaps.clock_partitions import clock_partitions
from clickhouse_sim.verify.judge.gaps.clock_values import Clock, clock_values
from clickhouse_sim.verify.judge.gaps.limits import gaps, is_sequential, later_statements
from clickhouse_sim.verify.judge.gaps.merged_rows import merged_rows
from clickhouse_sim.verify.judge.gaps.proxy_limits import replicated_tables, untested_lag
from clickhouse_sim.verify.judge.judgement import PASSED, Judgement, judge_stated
from clickhouse_sim.verify.judge.releases import EarlierReleases, has_varying_defaults
from clickhouse_sim.verify.judge.tables.comparison import differences, resolved_keys
from clickhouse_sim.verify.judge.tables.definitions import stable_definitions
from clickhouse_sim.verify.judge.tables.keys import automatic_keys, with_repeatable_columns
from clickhouse_sim.verify.judge.tables.live_tables import live_tables
from clickhouse_sim.verify.judge.tables.table_choice import selected, without_scratch
from clickhouse_sim.verify.options import Options
from clickhouse_sim.verify.program.daemon import longest_backoff
from clickhouse_sim.verify.program.inputs import input_texts
from clickhouse_sim.verify.program.launch.launcher import Launcher
from clickhouse_sim.verify.program.observe import Work, observe
from clickhouse_sim.verify.report import Cause
from clickhouse_sim.verify.search.experiment import Experiment, Superseded
from clickhouse_sim.verify.search.plan.traits import Traits
from clickhouse_sim.verify.search.serial_runs import SerialRuns
from clickhouse_sim.verify.search.time_limit import TimeLimit
from clickhouse_sim.verify.search.variants.knowledge import Knowledge, Lesson, Patience
from clickhouse_sim.verify.statements.definitions import as_in_current_release
from replica.definition.metadata.releases import CURRENT, DOUBLE_IDS, is_before


class Baseline:
    """`clean` and `again` are two finished runs, with only the tables to compare. Raises BadOptions."""

    def __init__(self, options: Options, first: Observation, second: Observation, work: Work) -> None:
        self.work = work
        self.run_seconds = min(first.exit.seconds, second.exit.seconds)
        self._options = options
        self._later_statements: Cause | None = None  # from `judgements`
        self._raw = (first.tables, second.tables)
        self._replicated = replicated_tables(first)
        self._untested_lag = untested_lag(first, self._replicated, options)
        first.history.before = second.history.before
        first.history.keep_common_words(second.history)
        self.places = Places(first.history, second.history)
        self.clean, self.again = self._compared(first, strict=True), self._compared(second)
        self.traits = traits = Traits(first, second)
        tables = (self.clean.tables, self.again.tables)
        given = resolved_keys(options.keys, without_scratch(first.tables, *self._raw)[0])
        self._given = {table: key for table, key in given.items() if table in self.clean.tables.contents}
        automatic, self.notes = automatic_keys(self._given, *tables)
        self.keys = {**automatic, **with_repeatable_columns(self._given, *tables)}
        started = time.time() - (time.monotonic() - first.history.started)
        self._clock = Clock(started, time.time())
        find_values = partial(
            clock_values, self.clean, self.again, self._clock, partial(input_texts, options, started)
        )
        has_old_ids = is_before(options.clickhouse_version or CURRENT, DOUBLE_IDS)
        self._clock_values = find_values(hashes_defaults=bool(options.against) or has_old_ids)
        self._releases = None
        if not (options.clickhouse_version or options.against):
            self._releases = EarlierReleases(
                self.clean,
                options,
                self._clock_values,
                find_values(hashes_defaults=True) if has_varying_defaults(first.history) else None,
                may_repeat_rows=not traits.only_appends or "equal-rows" in options.accept,
            )
        # A time that the server computes may not show in the final rows, as in a staging table.
        described = (*first.history.definitions, *(statement.facts for statement in first.history.statements))
        has_clock = any(CURRENT_TIME.fullmatch(function) for facts in described for function in facts.functions)
        may_hide_time = has_clock and not traits.only_appends
        self.waits_for_clock = may_hide_time or traits.sends_vary or any(differences(*tables, {}))
        if options.script and not any(
            statement.attempts or statement.is_mutation for statement in first.history.statements
        ):
            self.waits_for_clock = False  # the migration writes no value that the clock could give
        has_service, usual_rows = bool(first.history.traffic.services), None
        if (has_service and options.is_daemon) or options.driver or options.redelivery:
            usual_rows = UsualRows.of(first.history.statements, second.history.statements)
        self._conditions = Conditions(
            statements=StatementConditions(
                reads_definitions=any(statement.changes_definitions for statement in first.history.statements),
                is_concurrent=traits.is_concurrent,
                first_threaded=self.places.threaded.start,
                vocabulary=first.history.vocabulary,
                only_created=first.history.only_created(),
                usual_keys=first.sharding_keys & second.sharding_keys,
                first_part=first.history.first_part,
            ),
            balancer=BalancerConditions(routing=options.routing),
            clock=ClockConditions(
                next_second=self.waits_for_clock,
                fixed_tokens=traits.fixed_tokens,
                is_in_statements=options.has_small_plan,
            ),
            servers=ServerConditions(
                flushes_at_once=not options.is_daemon and all(map(is_sequential, (first, second)))
            ),
            lag=LagConditions(preloaded=_reloaded_on_one_server(first)),
            source=SourceConditions(
                usual_rows=usual_rows,
                longest_pause=max(map(_longest_pause, (first, second))),
                has_service=has_service,
                has_driver=bool(options.driver),
                has_lease=bool(options.redelivery),
                keeps_copies=has_service and _keeps_copies(self.clean),
                is_refilled=bool(options.setup),
            ),
        )
        self.live_tables = live_tables(options, first)
        self._serial = SerialRuns(options, self.clean, self._conditions, self.keys)
        for table, path in self.live_tables.items():
            self._serial.add_live_table(second.history.samples[table], path)

    def run_serially(
        self, backend: Backend, launcher: Launcher, cells: Sequence[Injection]
    ) -> Iterator[tuple[Observation, Judgement]]:
        """Make the serial runs for these cells of other clients, and yield those that are not right."""
        for cell in cells:
            yield from self._serial.prepare(cell, partial(self.observe, backend, launcher))

    def judgements(self, backend: Backend, launcher: Launcher) -> tuple[Judgement, Judgement]:
        """Judge both runs. This may take one in which every block is stored, and one in which a daemon lingers."""
        repetition = judge_repetition(self.clean, self.again, self.keys)
        has_extra_inserts = repetition.passed and len(self.clean.attempts) > len(self.again.attempts)
        if has_extra_inserts and _is_plainly_right(self.again) and not _is_plainly_right(self.clean):
            return CLIENT_TIMEOUT, repetition  # one that the server did not notice
        judgement = judge_rows(self.clean, self._deduplication(backend, launcher) if repetition.passed else None)
        if repetition.passed and judgement.passed and self.clean.exit.stopped_at:
            statements = StatementConditions(vocabulary=self._conditions.statements.vocabulary)
            lingering = Conditions(process=ProcessConditions(lingers=True), statements=statements)
            longer = self.observe(backend, launcher, lingering)
            repetition = judge_lingering(self.clean, longer, self.keys)
            self._later_statements = later_statements(self.clean, longer)
        return judgement, judge_stated(self.again) if repetition.passed else repetition

    def gaps(self, merging: Set[str]) -> list[Cause]:
        """Return the gaps that the runs without faults show. Call after `judgements`.

        The rows that merge in the tables of `merging` are already reported.
        """
        causes = [*gaps(self.clean, self._raw[1], self._options), *clock_partitions(self.clean, self._clock)]
        causes += merged_rows(self.clean, merging)
        if not self._options.script:  # its text is fixed, so its dates come from the stored rows or from a server
            causes += self._clock_values.gaps()
        return [*causes, *filter(None, (self._later_statements, self._untested_lag))]

    def _deduplication(self, backend: Backend, launcher: Launcher) -> Judgement:
        """Judge what deduplication has done to the first run."""
        if self.clean.may_have_dropped_rows or suspect_inserts(self.clean):
            judge = judge_deduplication
        elif has_removals(self.clean):
            judge = judge_removals
        else:
            return PASSED
        conditions = Conditions(servers=ServerConditions(deduplicates=False))
        return judge(self.clean, self.observe(backend, launcher, conditions), self.keys)

    def observe(self, backend: Backend, launcher: Launcher, conditions: Conditions) -> Observation:
        return self.work.counted(self._observe(backend, launcher, conditions, lambda: None))

    def _observe(
        self, backend: Backend, launcher: Launcher, conditions: Conditions, check: Callable[[], None]
    ) -> Observation:
        options = replace(self._options, timeout=conditions.process.timeout or self._options.timeout)
        seen = observe(backend, options, conditions, self.clean.stated, self.places, check, launcher)
        if conditions.servers.release:
            usual = (self._raw[0].definitions, self.clean.history.initial)
            definitions = as_in_current_release(seen.tables.definitions, *usual)
            seen = replace(seen, tables=replace(seen.tables, definitions=definitions))
        return self._serial.compared(self._compared(seen)) if conditions.other_client else self._compared(seen)

    def experiment(
        self,
        backend: Backend,
        launcher: Launcher,
        check_task: Callable[[], None],
        work: Work,
        patience: Patience,
        *,
        trusts_record: bool,
    ) -> Experiment:
        def run(conditions: Conditions, limit: TimeLimit | None) -> Observation:
            def check() -> None:
                check_task()
                if known.is_superseded and known.is_superseded():
                    raise Superseded
                # A last run without faults follows a finding, and a killed program may leave files that change it.
                if limit and not limit.has_finding:
                    limit.check()

            check()
            if limit:
                limit.check()
            seen = work.counted(self._observe(backend, launcher, conditions, check))
            if not self._untested_lag:  # a program may read only after an error
                known.learn(Lesson(gap=untested_lag(seen, self._replicated, self._options)))
            return seen

        backoff = longest_backoff(self._options)
        known = Knowledge(
            self.clean, self.traits, backoff, patience, clock_values=self._clock_values, releases=self._releases
        )
        conditions = replace(
            self._conditions,
            firing=replace(self._conditions.firing, trusts_record=trusts_record),
            others=replace(self._conditions.others, live=self._serial.live),
        )
        judge_serially = partial(self._serial.judge, observe=lambda serial: run(serial, None))
        return Experiment(run, conditions, known, self._given, self.keys, judge_serially=judge_serially)

    def _compared(self, seen: Observation, *, strict: bool = False) -> Observation:
        """Keep the tables that exist after both runs without faults and that `--tables` names."""
        names = self._options.tables
        tables, scratch = without_scratch(seen.tables, *self._raw)
        leftovers = Tables({name: seen.tables.contents[name] for name in scratch if not names}, {})
        tables = selected(tables, names, strict=strict)
        definitions = stable_definitions(tables.definitions, *(raw.definitions for raw in self._raw))
        if names:
            definitions = {name: each for name, each in definitions.items() if name in tables.contents}
        return replace(seen, tables=replace(tables, definitions=definitions), leftovers=leftovers)


def _longest_pause(seen: Observation) -> float:
    times = [seen.history.started, *(sent.started for sent in seen.history.statements if not sent.is_read)]
    return max((later - earlier for earlier, later in pairwise(times)), default=0.0)


def _keeps_copies(clean: Observation) -> bool:
    """Return True unless every table that the program fills replaces the copies of a row."""
    written = clean.tables_written(clean.attempts)
    tables = (table for name, table in clean.tables.contents.items() if name in written)
    return any(not table.unmerged or table.roles.sums or table.roles.sign for table in tables)


def _is_plainly_right(seen: Observation) -> bool:
    return judge_rows(seen).passed and not suspect_inserts(seen)


def _reloaded_on_one_server(clean: Observation) -> set[str]:
    """Return the dictionaries that the program reloads without ON CLUSTER before it first reads them."""
    reloaded: set[str] = set()
    first_reads: dict[str, bool] = {}
    for statement in clean.history.statements:
        if not statement.is_distributed_ddl:
            reloaded.update(name for name, _ in statement.reloads)
        for (name, _), engine in statement.local_reads.items():
            first_reads.setdefault(name, engine == "Dictionary" and not reloaded.isdisjoint((name, "")))
    return {name for name, was_reloaded in first_reads.items() if was_reloaded}
