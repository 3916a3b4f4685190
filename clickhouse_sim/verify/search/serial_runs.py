"""Make and keep the serial runs, which give the right answers for `live-insert` and `second-copy`."""

from __future__ import annotations

import time
from collections.abc import Callable, Hashable, Iterator, Sequence
from dataclasses import replace
from pathlib import Path

from clickhouse_sim.faults.catalog import Effect
from clickhouse_sim.verify.history.conditions import Conditions
from clickhouse_sim.verify.history.live_rows import LiveRows
from clickhouse_sim.verify.history.observation import Observation
from clickhouse_sim.verify.history.schedule import Injection
from clickhouse_sim.verify.history.scope import VARYING_FUNCTION
from clickhouse_sim.verify.history.statements import Sender
from clickhouse_sim.verify.history.tables import Tables
from clickhouse_sim.verify.injection.live_writer import changeable_columns, made_up_rows, rows_like, rows_of_file
from clickhouse_sim.verify.judge.judgement import Judgement, inconclusive, judge_stated
from clickhouse_sim.verify.judge.serial import (
    LIVE_ROWS,
    changed_in_all,
    disconnected_view,
    handed_over,
    judge_serially,
    judge_usable,
    replaced_totals,
    unreached_tables,
    without_common_row,
    without_effect,
)
from clickhouse_sim.verify.judge.tables.comparison import Keys, differences
from clickhouse_sim.verify.judge.tables.keys import automatic_keys
from clickhouse_sim.verify.judge.tables.live_tables import identifying_keys
from clickhouse_sim.verify.options import Options
from clickhouse_sim.verify.statements.typical_rows import retyped_columns

Observe = Callable[[Conditions], Observation]

_MOST_TRIED_COLUMNS = 12  # each takes two runs


class SerialRuns:
    """`usual` are the conditions of a run without faults, and `keys` its columns to compare.

    `prepare` makes the runs that all cells need. Those for a single live row are made on demand, in each job.
    """

    def __init__(self, options: Options, clean: Observation, usual: Conditions, keys: Keys) -> None:
        self._has_two_commands = bool(options.second_copy)
        self._clean = clean
        self._usual = usual
        self._keys = dict(keys)
        self.live: dict[str, LiveRows] = {}  # by table
        self._samples: dict[str, LiveRows] = {}  # of the tables without a file
        self._runs: dict[Hashable, Observation] = {}
        self._unrepeatable: dict[str, Judgement] = {}  # by live table, or "" for a second copy
        self._further_tables: set[str] = set()  # those that only the command of --second-copy creates

    def compared(self, seen: Observation) -> Observation:
        """Take a run with another client, and return it with what is to be compared. --expect lacks its rows."""
        seen.history.initial, left = self._clean.history.initial, seen.leftovers.contents
        contents = {**seen.tables.contents, **{name: left[name] for name in self._further_tables & left.keys()}}
        return replace(
            seen,
            tables=replace(seen.tables, contents=contents),
            leftovers=Tables({name: left[name] for name in left.keys() - contents.keys()}, {}),
            stated=replace(seen.stated, found={}),
        )

    def add_live_table(self, sample: LiveRows, path: Path | None) -> None:
        """Take its rows from the file, or else make them from the sample. Raises BadOptions."""
        if path:
            self.live[sample.table] = rows_of_file(sample, path)
        elif not sample.rows:
            self.live[sample.table] = made_up_rows(sample, self._clean.history.initial)
        else:
            self._samples[sample.table] = sample
            self._make_rows(sample.table, ())

    def prepare(self, cell: Injection, observe: Observe) -> Iterator[tuple[Observation, Judgement]]:
        """Yield a serial run of a cell's fault and table that is wrong, or that cannot show a loss."""
        is_live = cell.fault.effect is Effect.LIVE_INSERT
        runs = self._around(cell, 0, observe) if is_live else self._in_a_row(cell, observe)
        if runs[-1].history.live_error and (sample := self._samples.get(cell.table)):
            # An old value need not fit the new type of its column.
            retyped = retyped_columns(cell.table, self._clean.history.initial, self._clean.tables.definitions)
            self.add_live_table(sample.without(retyped), None)
            runs = self._around(cell, 0, observe)
        for run in runs:
            if not (judgement := judge_usable(run) or judge_stated(run)).passed:
                yield run, judgement
                return
        if is_live:
            yield from self._check_live_rows(cell, runs, observe)
        elif self._has_two_commands:
            self._further_tables = runs[0].leftovers.contents.keys() & runs[1].leftovers.contents.keys()
            self._runs = {key: self.compared(run) for key, run in self._runs.items()}
            self._leave_out_varying_columns(cell.table, self._in_a_row(cell, observe), observe)

    def _check_live_rows(
        self, cell: Injection, runs: list[Observation], observe: Observe
    ) -> Iterator[tuple[Observation, Judgement]]:
        table, clean = cell.table, self._clean
        if stopped := disconnected_view(table, clean, runs[-1], self._keys):
            yield runs[-1], stopped
            return
        if table in self._samples:
            self._find_effective_rows(cell, observe)
        runs = self._around(cell, 0, observe)
        if self._has_varying_function():
            self._leave_out_varying_columns(table, runs, observe)
        if unreached := unreached_tables(table, clean, runs, self._keys):
            yield runs[-1], without_effect(self.live[table], unreached[0])
        elif replaced := replaced_totals(table, clean, runs, self._keys):
            yield runs[-1], replaced
        elif target := self._target_without_common_row(cell, observe):
            yield runs[-1], without_common_row(table, target)

    def _target_without_common_row(self, cell: Injection, observe: Observe) -> str:
        """Return a table whose old and new view pass only different live rows. Each may then rightly miss it."""
        targets = handed_over(cell.table, self._clean)
        for row in range(1, len(self.live[cell.table].rows) + 1):
            if targets:
                changed = changed_in_all(self._clean, self._around(cell, row, observe), self._keys)
                targets = [target for target in targets if target not in changed]
        return targets[0] if targets else ""

    def _find_effective_rows(self, cell: Injection, observe: Observe) -> None:
        """Try a new value in each further column while a view's target stays the same, as with `uniqState(user)`."""
        table, kept = cell.table, list[str]()
        runs = self._around(cell, 0, observe)
        unreached = unreached_tables(table, self._clean, runs, self._keys)
        if not self._clean.is_proxied and all(run.tables_written(run.attempts).isdisjoint(unreached) for run in runs):
            return  # no row passes the view's filter
        for column in changeable_columns(self._samples[table])[:_MOST_TRIED_COLUMNS]:
            if not unreached:
                break
            self._make_rows(table, [*kept, column])
            runs = self._around(cell, 0, observe)
            left = unreached_tables(table, self._clean, runs, self._keys)
            if len(left) < len(unreached) and not any(map(judge_usable, runs)):
                kept, unreached = [*kept, column], left
        self._make_rows(table, kept)

    def _make_rows(self, table: str, further: Sequence[str]) -> None:
        self.live[table] = rows_like(self._samples[table], identifying_keys(table, self._clean), further)

    def judge(self, seen: Observation, cell: Injection, observe: Observe) -> Judgement:
        if cell.table in self._unrepeatable:
            return self._unrepeatable[cell.table]
        if cell.fault.effect is Effect.SECOND_COPY:
            serial = [*self._alone(seen, cell, observe), *self._in_a_row(cell, observe)]
        else:
            serial = self._around(cell, seen.conditions.others.live_row, observe)
            if _follows_program(seen):
                serial = serial[-1:]
        return judge_serially(seen, serial, self._keys)

    def _around(self, cell: Injection, row: int, observe: Observe) -> list[Observation]:
        """Return the runs with the insert before the program, and after it."""
        return [self._run(cell, observe, row=row, inserts_first=is_first) for is_first in (True, False)]

    def _in_a_row(self, cell: Injection, observe: Observe) -> list[Observation]:
        orders = [(2, 1), (1, 2)] if self._has_two_commands else [(1, 2)]
        return [self._run(cell, observe, copies=order) for order in orders]

    def _alone(self, seen: Observation, cell: Injection, observe: Observe) -> Iterator[Observation]:
        """Yield the runs of one copy. Another command must do its own work, unless it was refused in the end."""
        if not self._has_two_commands or _was_refused(seen, Sender.SECOND_COPY, seen.exit.second_status):
            yield self._clean
        if self._has_two_commands and _was_refused(seen, Sender.FIRST_COPY, seen.exit.status):
            yield self._run(cell, observe, copies=(2,))

    def _run(
        self,
        cell: Injection,
        observe: Observe,
        *,
        row: int = 0,
        inserts_first: bool = False,
        copies: tuple[int, ...] = (),
    ) -> Observation:
        placeless = Injection(cell.fault, table=cell.table)
        rows = self.live[cell.table].only(row).rows if cell.table else ()
        if (key := (placeless, rows, inserts_first, copies)) not in self._runs:
            others = replace(
                self._usual.others, live=dict(self.live), live_row=row, inserts_first=inserts_first, copies=copies
            )
            self._runs[key] = observe(replace(self._usual, schedule=(placeless,), others=others))
        return self._runs[key]

    def _has_varying_function(self) -> bool:
        history = self._clean.history
        described = (*history.definitions, *(statement.facts for statement in history.statements))
        return any(VARYING_FUNCTION.fullmatch(function) for facts in described for function in facts.functions)

    def _leave_out_varying_columns(self, table: str, runs: list[Observation], observe: Observe) -> None:
        """Repeat the runs a second later, since a column such as `now()` may vary only in the other client's rows."""
        time.sleep(max(0.0, runs[-1].settled_at // 1 + 1 - time.time()))
        for run in runs:
            again = observe(run.conditions)
            for name, key in automatic_keys({}, run.tables, again.tables)[0].items():
                self._keys[name] = tuple(column for column in self._keys.get(name, key) if column in key)
            if found := next(differences(run.tables, again.tables, self._keys), None):
                why = f"Two runs with the other client left different rows in {found.table}."
                remedy = "Leave that table out with --tables, or name the columns to compare with --key."
                self._unrepeatable[table] = inconclusive(LIVE_ROWS if table else "not-fired", why, remedy)


def _follows_program(seen: Observation) -> bool:
    """Return True if the insert began after the program's last statement, so that only the new effect is right."""
    senders = [statement.sender for statement in seen.history.statements]
    is_last = Sender.WRITER in senders and Sender.PROGRAM not in senders[senders.index(Sender.WRITER) :]
    return is_last and not seen.conditions.others.in_flight


def _was_refused(seen: Observation, copy: Sender, status: int | None) -> bool:
    """Return True if a copy has failed, or has ended without a write after a server refused one, as with a lock."""
    writes = [sent for sent in seen.history.statements if sent.sender is copy and not sent.is_read]
    return bool(status) or bool(writes and writes[-1].refusal)
