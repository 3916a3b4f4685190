"""Start the runner of `--migration`, and after a failure again where the user's own runner would continue.

goose and dbmate apply the failed file again, and keep failing if the server refuses that. The others continue at the
failed statement or changeset, or leave the choice to a person. That person also skips a statement that the server
refuses because it has already had its effect. So a file without IF NOT EXISTS finishes, and its rows are compared.
"""

from __future__ import annotations

import json
import sys
from collections.abc import Iterable, Iterator
from pathlib import Path

from clickhouse_sim.verify.history.statements import History, Sender, Statement
from clickhouse_sim.verify.options.script import Runner, Script
from clickhouse_sim.verify.program import migration_runner
from replica.api.fault_points import Point


def runner_command(script: Script, database: str, folder: Path) -> tuple[str, ...]:
    """Store the statements in a private folder, and return the command that applies them."""
    stored = folder / "migration.json"
    stored.write_text(json.dumps([(step.sql, step.changes_session) for step in script.steps]))
    return sys.executable, "-I", "-S", migration_runner.__file__, str(stored), database


class Recovery:
    """Follows one run. With `resumes`, the person at golang-migrate continues the file instead of repeating it."""

    def __init__(self, script: Script, history: History, *, resumes: bool) -> None:
        self._script = script
        self._history = history
        self._resumes = resumes
        self._first = 0  # the step at which the latest start began
        self._earlier = 0  # the number of statements before that start

    def variables(self) -> dict[str, str]:
        """Return what the next start needs in its environment. Call once before each."""
        if last := self._last():
            self._first = self._next_step(*last)
        self._earlier = len(self._history.statements)
        return {migration_runner.FIRST_STEP: str(self._first)}

    def makes_progress(self) -> bool:
        """Return True if the start that has failed got further than all before, or the next will skip its refusal."""
        if not (last := self._last()):
            return False
        earlier = [number for number, _ in _with_steps(self._history.statements[: self._earlier])]
        return self._is_skipped(*last) or last[0] > max(earlier, default=last[0])

    def name_places(self) -> None:
        """Give each statement of the runner its place in the files. Call after the run."""
        steps = self._script.steps
        has_one_file = steps[-1].file_start == 0
        for number, statement in _with_steps(self._history.statements):
            step = steps[number]
            statement.step = number
            statement.place = f"line {step.line}" if has_one_file else f"line {step.line} of {Path(step.path).name}"

    def _last(self) -> tuple[int, Statement] | None:
        """Return the step at which the latest start ended, unless it ended while it repeated an earlier SET."""
        sent = _with_steps(self._history.statements[self._earlier :])
        own = [pair for pair in sent if pair[0] >= self._first and pair[1].sender is not Sender.SECOND_COPY]
        return own[-1] if own else None

    def _next_step(self, failed: int, statement: Statement) -> int:
        runner, step = self._script.runner, self._script.steps[failed]
        if runner.repeats_file:
            return step.file_start
        if self._is_skipped(failed, statement):
            furthest = max(number for number, _ in _with_steps(self._history.statements))
            has_changed_nothing = failed == self._first  # so the person can still continue where it first failed
            return furthest if has_changed_nothing and failed < furthest else failed + 1
        if runner is Runner.ATLAS or (runner is Runner.GOLANG_MIGRATE and self._resumes):
            return failed
        if runner is Runner.LIQUIBASE:
            return step.section_start
        self._history.could_resume |= step.file_start < failed
        return step.file_start

    def _is_skipped(self, failed: int, statement: Statement) -> bool:
        if self._script.runner.repeats_file or not statement.refusal:
            return False
        earlier = _with_steps(self._history.statements[: statement.number - 1])
        return any(number == failed and self._has_had_effect(attempt) for number, attempt in earlier)

    def _has_had_effect(self, statement: Statement) -> bool:
        if not statement.error:
            return True
        faults = [hit.injection.fault for hit in self._history.hits if hit.statement is statement]
        return any(
            fault.is_late or fault.point in (None, Point.BEFORE_RESPONSE, Point.AFTER_COMMIT) for fault in faults
        )


def _with_steps(statements: Iterable[Statement]) -> Iterator[tuple[int, Statement]]:
    """Yield the statements of the runner. One that the server could not parse has no id, and follows the last."""
    number = -1
    for statement in statements:
        if statement.sender is not Sender.WRITER:
            digits = statement.query_id[migration_runner.RANDOM_DIGITS :]
            number = int(digits) if digits else number + 1
            yield number, statement
