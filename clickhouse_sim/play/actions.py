"""Turns an action at a step of a run into the scenario of another future.

The scenario keeps its lines up to that step, gets the action as a new line, and ends with `the cluster runs on`. The
simulator is deterministic, so running it again repeats the past.
"""

from __future__ import annotations

import re

from clickhouse_sim.play.runs import Run, run_scenario
from clickhouse_sim.simulation.frames.frame import Frame
from clickhouse_sim.simulation.model.errors import ScenarioError
from clickhouse_sim.simulation.model.standard_table import DEFINITION
from clickhouse_sim.simulation.scenarios.scenario import Step, written_lines
from clickhouse_sim.simulation.world.events import Kind
from replica.protocol.quoting import backquote_if_needed

_CLIENT = "alice"
_INSERT = re.compile(r"insert\b", re.IGNORECASE)
_NUMBER_TYPE = re.compile(r"(?:Nullable\(|LowCardinality\()*(?:U?Int\d+|Float\d+)\)*")
_STRING_TYPE = re.compile(r"(?:Nullable\(|LowCardinality\()*String\)*")


def act(run: Run, number: int, line: str) -> Run:
    """Return the run in which `line` follows the step with this number. Raises ScenarioError."""
    if len(line.splitlines()) != 1:
        raise ScenarioError("An action must be one line.")
    past = _lines_until(run, number)
    try:
        return run_scenario("\n".join([*past, line, "the cluster runs on", ""]))
    except ScenarioError as problem:  # the user does not see the lines' numbers
        raise ScenarioError(str(problem).removeprefix(f"line {len(past) + 1}: ")) from problem


def new_insert(run: Run, number: int, replica: str) -> str:
    """Return the line of an insert that differs from the earlier ones. Raises ScenarioError."""
    earlier = _inserts_until(run, number)
    if run.table is DEFINITION:
        block = 1 + max((int(step.values.get("block", 0)) for step in earlier), default=0)
        return f"{_CLIENT} begins to insert block {block} into {replica}"
    assert run.table is not None
    row, values = len(earlier) + 1, {}
    for column in run.table.columns:
        if column.default is None and _NUMBER_TYPE.fullmatch(column.type):
            values[backquote_if_needed(column.name)] = str(row)
        elif column.default is None and _STRING_TYPE.fullmatch(column.type):
            values[backquote_if_needed(column.name)] = f"'row {row}'"
    if not values:
        raise ScenarioError("The table has no number or String column to fill. Write the INSERT as SQL.")
    table = backquote_if_needed(run.table.table)
    if run.table.database != DEFINITION.database:
        table = f"{backquote_if_needed(run.table.database)}.{table}"
    sql = f"INSERT INTO {table} ({', '.join(values)}) VALUES ({', '.join(values.values())})"
    return f"{_CLIENT} begins to ask {replica}: {sql}"


def repeated_insert(run: Run, number: int, replica: str) -> str:
    """Return the line that sends the latest insert again. Raises ScenarioError."""
    if not (earlier := _inserts_until(run, number)):
        raise ScenarioError("There is no insert before this step that could be repeated. Insert a row first.")
    values = earlier[-1].values
    if "sql" in values:
        return f"{values['who']} begins to ask {replica}: {values['sql']}"
    line = f"{values['who']} begins to insert block {values['block']} into {replica}"
    for option in ("token", "settings"):
        if option in values:
            line += f" with {option} {values[option]}"
    return line


def _frame(run: Run, number: int) -> Frame:
    if not 0 <= number < len(run.frames):
        raise ScenarioError(f"The run has no step {number}.")
    if any(event.kind is Kind.VIOLATION for event in run.frames[number].events):
        raise ScenarioError("The run ends at this violation. Go back one step to act.")
    return run.frames[number]


def _inserts_until(run: Run, number: int) -> list[Step]:
    last_line = _frame(run, number).place.line
    return [
        step
        for step in run.scenario.steps
        if step.line <= last_line and "replica" in step.values and _INSERT.match(step.values.get("sql", "insert"))
    ]


def _lines_until(run: Run, number: int) -> list[str]:
    """Return the lines that lead to a step. Of the later lines, the declarations and the past's notes are kept."""
    place = _frame(run, number).place
    steps = {step.line: step for step in run.scenario.steps}
    lines = run.text.splitlines()[: place.line]
    if place.is_running:
        lines[-1] = f"until step {number}: {steps[place.line].sentence}"
    notes = {note.line for frame in run.frames[: number + 1] for note in frame.notes}
    later = [(line, text) for line, text in written_lines(run.text) if line > place.line]
    return lines + [text for line, text in later if line not in steps or line in notes]
