"""The whole verification: two runs without faults, then one run for each fault and position."""

from __future__ import annotations

import random
import time
from collections.abc import Callable, Sequence

from clickhouse_sim.access.redaction import redacted, redacted_command
from clickhouse_sim.faults.catalog import FAULTS, Fault
from clickhouse_sim.faults.injector import can_fire
from clickhouse_sim.testing.cluster import ThrowawayCluster
from clickhouse_sim.verify.attempts import Attempt
from clickhouse_sim.verify.clock_values import Clock, clock_notes
from clickhouse_sim.verify.comparison import Keys, differences, resolved_keys
from clickhouse_sim.verify.judgement import (
    PASSED,
    Judgement,
    inconclusive,
    judge_clean,
    judge_fault,
    judge_repetition,
)
from clickhouse_sim.verify.keys import attempt_columns, with_repeatable_columns
from clickhouse_sim.verify.observation import Observation, observe
from clickhouse_sim.verify.options import BadOptions, Options
from clickhouse_sim.verify.report import Report, Run, Verdict
from clickhouse_sim.verify.trial import Injection
from replica.metadata.releases import CURRENT
from replica.protocol.plurals import counted

Progress = Callable[[str, int, int], None]
"""Takes the name of the next run, the number of finished runs and their total, which is 0 while it is unknown."""

_CLOCK_TICK_SECONDS = 1.0
_INSERTS_SHOWN = 6


def verify(options: Options, schema: str, progress: Progress = lambda name, done, total: None) -> Report:
    """`schema` is the text of `options.schema`. Raises BadOptions, and ClusterError if the port is in use."""
    with ThrowawayCluster(
        options.replicas,
        port=options.port,
        native_port=options.native_port,
        clickhouse_version=options.clickhouse_version,
    ) as cluster:
        verification = _Verification(cluster, options, schema, progress)
        verification.run()
        return verification.report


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

    def run(self) -> None:
        self._progress("no fault", 0, 0)
        started = time.time()
        clean = self._observe(None)
        self.report.inserts = len(clean.trial.attempts)
        self.report.rows = {table: each.rows.total() for table, each in clean.tables.contents.items()}
        if not self._add(clean, judge_clean(clean)):
            return
        given = resolved_keys(self._options.keys, clean.tables)
        time.sleep(_CLOCK_TICK_SECONDS - time.time() % _CLOCK_TICK_SECONDS)  # so that timestamps in rows differ
        again = self._observe(None)
        is_old = self._options.clickhouse_version != CURRENT
        self.report.notes += clock_notes(clean, again, Clock(started, time.time()), hashes_defaults=is_old)
        keys = with_repeatable_columns(given, clean.tables, again.tables)
        if not self._add(again, judge_repetition(clean, again, keys)):
            return
        self._note_empty_tables(clean)
        self._note_repeated_batches(clean)
        self.report.notes += [
            f"{table} is a Distributed table, and there is one shard. With several, ClickHouse queues inserts "
            "by default, and a sharding key such as rand() sends a retry to other shards."
            for table in clean.tables.distributed
        ]
        before_faults = len(self.report.runs)
        self._run_faults(self._plan(clean.trial.attempts, _depends_on_time(clean, again)), clean, given, keys)
        if any(run.differences for run in self.report.runs):
            # A value such as the minute or the date may have changed since the first run.
            last = self._observe(None)
            if (judgement := judge_repetition(clean, last, keys)) is not PASSED:
                del self.report.runs[before_faults:]
                self._add(last, judgement)

    def _run_faults(self, plan: Sequence[Injection], clean: Observation, given: Keys, keys: Keys) -> None:
        finished: set[Fault] = set()
        for done, injection in enumerate(plan):
            fault = injection.fault
            if fault in finished:
                continue
            self._progress(f"{fault.name} at insert {injection.position}", done, len(plan))
            seen = self._observe(injection)
            judgement = judge_fault(seen, clean, self._compared(seen, clean, given, keys))
            passed = self._add(seen, judgement)
            for table in judgement.error_logs:
                self._note(f"{table} gets rows only after a fault, as an error log does, and was not compared.")
            if seen.exit.status is None:
                finished.add(fault)
            elif passed and seen.trial.outwaited:
                finished.add(fault)
                self.report.notes.append(
                    f"The program waited {injection.delay:g} s for the slow response, so that fault did not run at "
                    "later inserts. To test its timeout, raise --delay above it."
                )

    def _compared(self, seen: Observation, clean: Observation, given: Keys, keys: Keys) -> Keys:
        """Return the columns to compare in this run, and note those that are left out."""
        compared = dict(keys)
        for table, column in attempt_columns(given, keys, clean, seen):
            compared[table] = tuple(name for name in compared[table] if name != column)
            self._note(
                f"`{column}` of {table} got new values after a fault and was not compared in those runs. "
                "If it must not change, add it to --key."
            )
        return compared

    def _note(self, note: str) -> None:
        if note not in self.report.notes:
            self.report.notes.append(note)

    def _note_empty_tables(self, clean: Observation) -> None:
        written = {clean.tables.shown(name) for each in clean.trial.attempts for name, _ in each.parts()}
        self.report.notes += [
            f"{table} is empty when the program ends, so the rows that passed through it were not compared."
            for table, each in clean.tables.contents.items()
            if table in written and not (each.unmerged or each).rows
        ]

    def _note_repeated_batches(self, clean: Observation) -> None:
        """Name the first batch of each table that was stored twice in a row. It may be a retry."""
        previous: dict[str, Attempt] = {}
        notes: dict[str, str] = {}
        for each in clean.trial.attempts:
            if each.deduplicated():
                continue
            if (first := previous.get(each.table)) and first.block.equals(each.block):
                notes.setdefault(
                    each.table,
                    f"Inserts {first.number} and {each.number} stored the same rows in {each.table}, although there "
                    "was no fault. Both copies count as expected rows, so check that the second is not a retry.",
                )
            previous[each.table] = each
        self.report.notes += notes.values()

    def _plan(self, attempts: Sequence[Attempt], next_second: bool) -> list[Injection]:
        options, plan, unreached = self._options, [], []
        if beyond := [each for each in options.positions if each > len(attempts)]:
            raise BadOptions(f"--position {beyond[0]}: the program makes {counted(len(attempts), 'insert')}")
        for fault in [FAULTS[name] for name in options.faults] or [
            each for each in FAULTS.values() if each.is_default
        ]:
            positions = self._positions([each for each in attempts if _reaches(each, fault)])
            plan += [Injection(fault, position, options.delay, next_second) for position in positions]
            unreached += [] if positions else [fault]
        if len(attempts) > options.max_positions and not options.positions:
            self.report.notes.append(
                f"Each fault ran at no more than {options.max_positions} of {len(attempts):,} inserts. Choose others "
                "with --seed, or more with --max-positions."
            )
        if unreached and not options.faults:
            self.report.notes.append(f"No insert reaches {', '.join(each.name for each in unreached)}.")
        for fault in unreached if options.faults else ():
            why = (
                f"The fault did not fire: no insert reaches the point "
                f"{fault.point}{' of a replicated table' * fault.needs_replication}."
            )
            found = inconclusive("not-fired", why, "Omit it from --faults, or use input and settings that reach it.")
            self.report.runs.append(
                Run(fault.name, 0, found.verdict, options.repeat_command(fault.name, 0), found.cause)
            )
        return plan

    def _positions(self, candidates: Sequence[Attempt]) -> list[int]:
        """Prefer the first and last insert into each table, then sample the rest."""
        numbers = [each.number for each in candidates]
        if self._options.positions:
            return [each for each in numbers if each in self._options.positions]
        first, last = ({each.table: each.number for each in order} for order in (reversed(candidates), candidates))
        random.Random(self._options.seed).shuffle(numbers)
        return sorted(list(dict.fromkeys([*first.values(), *last.values(), *numbers]))[: self._options.max_positions])

    def _observe(self, injection: Injection | None) -> Observation:
        return observe(self._cluster, self._options, self._schema, injection)

    def _add(self, seen: Observation, judgement: Judgement) -> bool:
        """Add a run to the report, and return True if it passed."""
        injection, failed = seen.trial.injection, judgement.verdict is not Verdict.EXACTLY_ONCE
        fault, position = (injection.fault.name, injection.position) if injection else ("", 0)
        self.report.runs.append(
            Run(
                fault,
                position,
                judgement.verdict,
                self._options.repeat_command(fault, position),
                judgement.cause,
                tuple(judgement.differences),
                seen.exit.status,
                round(seen.exit.seconds, 3),
                redacted(seen.exit.output) if failed else "",
                tuple(each for each in seen.trial.steps if failed and 0 <= each.insert - position < _INSERTS_SHOWN),
            )
        )
        return not failed


def _reaches(attempt: Attempt, fault: Fault) -> bool:
    is_replicated = any(path for _, path in attempt.points)
    return any(can_fire(fault, *each) for each in attempt.points) and (is_replicated or not fault.needs_replication)


def _depends_on_time(clean: Observation, again: Observation) -> bool:
    """Return True if a retry may differ a second later, in what the program sends or in what the server computes."""
    pairs = zip(clean.trial.attempts, again.trial.attempts, strict=False)
    return any(_id_differs(*pair) for pair in pairs) or any(differences(clean.tables, again.tables, {}))


def _id_differs(one: Attempt, other: Attempt) -> bool:
    return one.token != other.token or not (one.token or one.has_rows_of(other))
