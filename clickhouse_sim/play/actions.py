"""Turns an action at a step of a run into the scenario of another future.

The scenario keeps its lines up to that step, gets the action as a new line, and ends with `the cluster runs on`. The
simulator is deterministic, so running it again repeats the past.
"""

from __future__ import annotations

import re
from typing import NamedTuple

from clickhouse_sim.play.runs import Run, run_scenario
from clickhouse_sim.simulation.frames.frame import Frame
from clickhouse_sim.simulation.model.errors import ScenarioError
from clickhouse_sim.simulation.model.standard_table import DEFINITION
from clickhouse_sim.simulation.scenarios.scenario import REQUESTS, Step, request_line, written_lines
from clickhouse_sim.simulation.world.events import Kind
from clickhouse_sim.sql.session.context import Context
from clickhouse_sim.sql.session.session import ContextChange
from clickhouse_sim.sql.statements.insert.insert import InsertStatement
from clickhouse_sim.sql.statements.parse import parse_script
from clickhouse_sim.sql.text.script import split_script
from replica.protocol.quoting import backquote_if_needed

_NUMBER_TYPE = re.compile(r"(?:Nullable\(|LowCardinality\()*(?:U?Int\d+|Float\d+)\)*")
_STRING_TYPE = re.compile(r"(?:Nullable\(|LowCardinality\()*String\)*")


class Sender(NamedTuple):
    client: str
    replica: str


class _Insert(NamedTuple):
    """`sql` is empty for a block of the standard table. `context` are the client's SET and USE statements so far."""

    step: Step
    sql: str = ""
    context: tuple[str, ...] = ()


def act(run: Run, number: int, *lines: str) -> Run:
    """Return the run in which these lines follow the step with this number. Raises ScenarioError."""
    if any(len(line.splitlines()) != 1 for line in lines):
        raise ScenarioError("An action must be one line.")
    past = _lines_until(run, number)
    try:
        return run_scenario("\n".join([*past, *lines, "the cluster runs on", ""]))
    except ScenarioError as problem:  # the user does not see the lines' numbers
        raise ScenarioError(str(problem).removeprefix(f"line {len(past) + len(lines)}: ")) from problem


def run_sql(run: Run, number: int, sender: Sender, sql: str) -> Run:
    """Return the run in which the SQL is sent, and a table that it creates is drawn. Raises ScenarioError."""
    lines = _in_turn(run, number, sender, request_line(*sender, sql))
    future = act(run, number, *lines)
    sent = next(frame for frame in future.frames if frame.place.line == future.scenario.steps[-2].line)
    created = [name for name in future.frames[-1].picture.table_choices if name not in sent.picture.table_choices]
    if not created:
        return future
    return act(run, number, *lines[:-1], f"the picture shows {created[0]}", lines[-1])


def insert_row(run: Run, number: int, sender: Sender) -> Run:
    """Return the run in which the drawn table gets a row that differs from the earlier ones. Raises ScenarioError."""
    earlier, name = _inserts_until(run, number), _frame(run, number).picture.table
    if (table := run.tables.get(name)) is None:
        raise ScenarioError(f"There is no table {name} with parts. Choose another, or write the INSERT as SQL.")
    if table == DEFINITION:
        block = 1 + max((int(insert.step.values.get("block", 0)) for insert in earlier), default=0)
        line = f"{sender.client} begins to insert block {block} into {sender.replica}"
        return act(run, number, *_in_turn(run, number, sender, line))
    row, values = len(earlier) + 1, {}
    for column in table.columns:
        if column.default is None and _NUMBER_TYPE.fullmatch(column.type):
            values[backquote_if_needed(column.name)] = str(row)
        elif column.default is None and _STRING_TYPE.fullmatch(column.type):
            values[backquote_if_needed(column.name)] = f"'row {row}'"
    if not values:
        raise ScenarioError("The table has no number or String column to fill. Write the INSERT as SQL.")
    return run_sql(
        run, number, sender, f"INSERT INTO {name} ({', '.join(values)}) VALUES ({', '.join(values.values())})"
    )


def repeat_insert(run: Run, number: int, sender: Sender) -> Run:
    """Return the run in which the latest insert is sent again, with its settings. Raises ScenarioError."""
    if not (earlier := _inserts_until(run, number)):
        raise ScenarioError("There is no insert before this step that could be repeated. Insert a row first.")
    step, sql, context = earlier[-1]
    if sql:
        return run_sql(run, number, sender, "; ".join([*context, sql]))
    line = f"{sender.client} begins to insert block {step.values['block']} into {sender.replica}"
    for option in ("token", "settings"):
        if option in step.values:
            line += f" with {option} {step.values[option]}"
    return act(run, number, *_in_turn(run, number, sender, line))


def _in_turn(run: Run, number: int, sender: Sender, line: str) -> list[str]:
    """A client sends its next request after the answer to the previous one."""
    if sender.client in _frame(run, number).picture.busy_clients:
        return [f"{sender.client} is answered", line]
    return [line]


def _frame(run: Run, number: int) -> Frame:
    if not 0 <= number < len(run.frames):
        raise ScenarioError(f"The run has no step {number}.")
    if any(event.kind is Kind.VIOLATION for event in run.frames[number].events):
        raise ScenarioError("The run ends at this violation. Go back one step to act.")
    return run.frames[number]


def _inserts_until(run: Run, number: int) -> list[_Insert]:
    last_line = _frame(run, number).place.line
    inserts: list[_Insert] = []
    contexts: dict[str, tuple[str, ...]] = {}  # by client
    for step in run.scenario.steps:
        if step.line > last_line or step.kind not in REQUESTS:
            continue
        if "sql" not in step.values:
            inserts.append(_Insert(step))
            continue
        client, script = step.values["who"], step.values["sql"]
        for text, parsed in zip(split_script(script), parse_script(script, Context()), strict=True):
            context = contexts.get(client, ())
            if any(isinstance(each, ContextChange) for each in parsed.steps):
                contexts[client] = (*(each for each in context if each != text.sql), text.sql)
            elif any(isinstance(each, InsertStatement) for each in parsed.steps):
                inserts.append(_Insert(step, text.with_data, context))
    return inserts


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
