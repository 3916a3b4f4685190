"""The remedy, risk and limiting setting for each kind of cause or finding, from remedies/*.toml.

A kind has these keys, all optional:

- `steps`: templates of `Step`. `replica` is "{replica}" unless given. A string names a value that has the steps.
- `before` and `note`: sentences that are printed before and after the steps.
- `needs`: the values without which the steps do not apply, and are left out.
- `collect`: what to collect if there are no steps, because no remedy is safe.
- `alternatives`: each has a condition `when` ("If its disk is gone"), and may have `needs`, `steps` and a `note`.
  With `each`, it is repeated for the further values in each element of that list.
  `most` limits the steps in its text.
- `unless_safe`: the condition for the steps if the gate refuses them, in place of the gate's own.
- `risk`, and `setting`, the limit involved.

`{name}` stands for a value. In the statement of an `sql` step it is quoted: {table} as a name, an int as a number,
`Sql` not at all, and anything else as a string. `{name:sql}` does the same elsewhere, and `{name:raw}` never quotes.
A step that uses a list is repeated for each element. If a value is missing, None or "", the text shows <name> and
there are no steps.
{database} and {table_name} follow from {table}, and {partition} from {part}.
With the value `replicates_ddl`, a remedy that drops or detaches a table is left out: it would act on every server.
"""

from __future__ import annotations

import re
import tomllib
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import cache
from importlib.resources import files
from itertools import groupby, product
from string import Formatter
from typing import Any, NamedTuple

from clickhouse_sim.inspector.diagnosis.remedies.gate import Review
from clickhouse_sim.inspector.diagnosis.remedies.remedy_values import TABLE_VALUES
from clickhouse_sim.inspector.diagnosis.remedies.steps import Action, Alternative, Step
from clickhouse_sim.inspector.model.database_servers import may_replicate_ddl
from clickhouse_sim.inspector.model.table import Table
from clickhouse_sim.inspector.sources.discovery import TableName, sql_name
from replica.api import commands
from replica.protocol.part_name import PartName
from replica.protocol.plurals import listed
from replica.protocol.quoting import string_literal

Values = Mapping[str, object]
Starts = Sequence[tuple[str, str]]

KINDS: dict[str, dict[str, Any]] = {
    kind: keys
    for file in sorted(files(__package__).iterdir(), key=lambda each: each.name)
    if file.name.endswith(".toml")
    for kind, keys in tomllib.loads(file.read_text("utf-8")).items()
}

_MOST_REPEATS = 5
_MOST_STEPS = 300
_START = {"action": "sql", "value": "SYSTEM START {started} {table}"}
_FURTHER_STARTS = "If that is not enough, one stop hides others, which no table lists. Then also"
_RISK_OF_STARTS = "Each of the other actions may also have been stopped on purpose."
_RISK_OF_MERGES = "Once merges run, TTL and pending mutations can delete rows."
_REMOVES_TABLE = ("DROP TABLE", "DETACH TABLE")
_REPLICATED_DDL = (*_REMOVES_TABLE, "ATTACH TABLE", "ALTER TABLE {table} MODIFY")
_RISK_OF_DDL = (
    "In a Replicated database, DDL acts on every server, so do not drop or detach the table to repair one. After "
    "ATTACH, a replica that lacks the detached table stalls until it recovers."
)
_UNKNOWN = {
    "other": "another replica",
    "peers": "the other replicas",
    "recent_peers": "the other replicas",
}
_SENTENCES = {
    Action.SQL: "run on {replica}: {value};",
    Action.START: "start {replica}.",
    Action.STOP: "stop {replica}.",
    Action.SET_ZNODE: "set the znode {target} to '{value}'.",
    Action.DELETE_ZNODE: "delete the znode {target} and everything below it.",
    Action.REMOVE_PART: "move the directory {target} out of the directory of {value} on {replica}, and keep it.",
    Action.REPAIR: "{value}",
    Action.WAIT: "wait for {replica} to catch up.",
}


class Sql(str):
    """A value that is SQL already, and is not quoted again."""

    __slots__ = ()


class Option(NamedTuple):
    """An alternative that applies. It may have a text without steps."""

    condition: str
    text: str
    steps: tuple[Step, ...]
    note: str = ""
    review: Review = Review()


class Prose(NamedTuple):
    """A remedy in the pieces that the gate rearranges. `text` describes `steps`, the first choice."""

    before: str = ""
    text: str = ""
    steps: tuple[Step, ...] = ()
    collect: str = ""
    note: str = ""
    options: tuple[Option, ...] = ()
    unless_safe: str = ""
    rows: str = ""

    def reviewed(self, review: Callable[[Sequence[Step]], Review]) -> Prose:
        """Return it with the first choice among the alternatives if `review` finds a risk in it."""
        first, options = review(self.steps), self.options
        prose = self._replace(rows=first.rows)
        if first.risk:
            demoted = Option(self.unless_safe or first.condition, self.text, self.steps)
            options = demoted, *(option for option in options if option.steps != self.steps)
            prose = self._replace(text="", steps=())
        return prose._replace(options=tuple(option._replace(review=review(option.steps)) for option in options))

    @property
    def alternatives(self) -> tuple[Alternative, ...]:
        options = (option for option in self.options if option.steps)
        return tuple(Alternative(each.condition, each.steps, each.review.risk, each.review.rows) for each in options)

    @property
    def remedy(self) -> str:
        """The whole text. The condition, the risk and the row counts of a plan come before its steps."""
        text = self.text
        if self.collect and not text:
            limit = " without more facts" if self.options else ""
            text = f"there is no safe remedy{limit}. Collect {self.collect}"
        sentences = [self.before, self.rows, _capitalized(text), self.note]
        for condition, text, _, note, (_, risk, rows) in self.options:
            if risk or rows:
                sentences += [f"{condition}:", risk, rows, _capitalized(text), note]
            else:
                separator = ":" if text.startswith("(") else ","  # a colon before numbered steps
                sentences += [condition + separator, text, note]
        return " ".join(filter(None, sentences)).removesuffix(";")


def _capitalized(text: str) -> str:
    return text[:1].upper() + text[1:]


class Advice(NamedTuple):
    """The last fields of `Finding` and `Explanation`, in their order."""

    setting: str = ""
    remedy: str = ""
    risk: str = ""
    steps: tuple[Step, ...] = ()
    alternatives: tuple[Alternative, ...] = ()
    prose: Prose | None = None


def advice(
    kind: str,
    table: TableName | list[TableName] | None = None,
    path: str = "",
    replica: str = "",
    mutation: str = "",
    **values: object,
) -> Advice:
    """`replica` is the one to act on, which need not be the one that waits."""
    return _advice(kind, [{"table": table, "path": path, "replica": replica, "mutation": mutation, **values}], {})


def table_advice(kind: str, table: Table, replica: str, *cases: Values, starts: Starts = ()) -> Advice:
    """Return one remedy for all `cases`: each step is repeated for the values of each, without duplicates.

    Adds {table}, {path}, {replica} and `TABLE_VALUES`. In a step, {table} is the name on the step's replica.
    `starts` are further actions for SYSTEM START after the steps, each with its replica.
    """
    names = {each.name: each.table_name for each in table.replicas if each.table_name}
    common: dict[str, object] = {
        "table": names.get(replica, table.table_name),
        "path": table.path,
        "replica": replica,
        "replicates_ddl": may_replicate_ddl(table.snapshot, (names.get(replica) or table.table_name or ("",))[0]),
    }
    common |= {name: TABLE_VALUES[name](table, replica) for name in _names_in(kind) if name in TABLE_VALUES}
    return _advice(kind, [{**common, **case} for case in cases or [{}]], names, starts)


@cache
def _names_in(kind: str) -> frozenset[str]:
    keys = KINDS[kind]
    needed = (name for each in (keys, *keys.get("alternatives", ())) for name in each.get("needs", ()))
    return frozenset((*needed, *re.findall(r"\{(\w+)", str(keys))))


def _advice(kind: str, cases: Sequence[Values], names: Mapping[str, TableName], starts: Starts = ()) -> Advice:
    """Fill in the templates of a kind. The steps cover all `cases`, and the prose takes its values from the first."""
    keys, fill = KINDS[kind], _Filler(cases[0]).fill
    text, steps = _plan(keys.get("steps", ()), _fitting(keys, cases), names)
    further = [step for step in _starting(cases[0], names, starts) if step not in steps] if steps else []
    if further:
        text, steps = f"{text} {_FURTHER_STARTS} {' '.join(_sentences(further))}", (*steps, *further)
    before, collect, note, condition = (
        fill(keys.get(key, "")) for key in ("before", "collect", "note", "unless_safe")
    )
    prose = Prose(before, text, steps, collect, note, tuple(_options(keys, cases, names)), condition)
    risk = _risk(keys, cases[0], starts if further else (), has_remedy=bool(prose.remedy))
    return Advice(keys.get("setting", ""), prose.remedy, risk, steps, prose.alternatives, prose)


def _starting(case: Values, names: Mapping[str, TableName], starts: Starts) -> Iterator[Step]:
    for replica, action in starts:
        yield from (step for step, _ in _expand(_START, {**case, "replica": replica, "started": Sql(action)}, names))


def _fitting(remedy: Mapping[str, Any], cases: Sequence[Values]) -> list[Values]:
    """Return the cases for which the steps of a kind or of an alternative are safe."""
    if cases[0].get("replicates_ddl") and _has_statement(remedy, _REMOVES_TABLE):
        return []
    return [case for case in cases if all(case.get(name) not in (None, "") for name in remedy.get("needs", ()))]


def _options(keys: Mapping[str, Any], cases: Sequence[Values], names: Mapping[str, TableName]) -> Iterator[Option]:
    for option in keys.get("alternatives", ()):
        for variant in _variants(option.get("each"), _fitting(option, cases)):
            text, steps = _plan(option.get("steps", ()), variant, names)
            fill = _Filler(variant[0]).fill
            if steps and "most" in option:
                text = steps_text(steps, option["most"])
            yield Option(fill(option["when"]), text, steps, fill(option.get("note", "")))


def _risk(keys: Mapping[str, Any], values: Values, starts: Starts, *, has_remedy: bool) -> str:
    """Return the kind's own risk, followed by those of replicated DDL and of the further SYSTEM START steps."""
    risk = _Filler(values).fill(keys.get("risk", "None." if has_remedy else ""))
    remedies = (keys, *keys.get("alternatives", ()))
    if values.get("replicates_ddl") and any(_has_statement(remedy, _REPLICATED_DDL) for remedy in remedies):
        risk = f"{risk} {_RISK_OF_DDL}" if "risk" in keys else _RISK_OF_DDL
    if starts:
        risk += f" {_RISK_OF_STARTS}"
    if any(action == commands.Action.MERGES for _, action in starts):
        risk += f" {_RISK_OF_MERGES}"
    return risk


def _has_statement(remedy: Mapping[str, Any], beginnings: tuple[str, ...]) -> bool:
    steps = remedy.get("steps", ())
    return not isinstance(steps, str) and any(step.get("value", "").startswith(beginnings) for step in steps)


def _variants(name: str | None, cases: list[Values]) -> list[list[Values]]:
    """Return the cases of each alternative that a template gives."""
    if name is None:
        return [cases] if cases else []
    lists = ((case, found) for case in cases if isinstance(found := case.get(name), list))
    distinct = {repr(element): {**case, **element} for case, found in lists for element in found}
    return [[case] for case in distinct.values()]


def _plan(
    templates: str | Sequence[Mapping[str, str]],
    cases: Sequence[Values],
    names: Mapping[str, TableName],
) -> tuple[str, tuple[Step, ...]]:
    """Return the text and the steps. There are no steps if a value is unknown."""
    if isinstance(templates, str):
        given = next((found for case in cases if isinstance(found := case.get(templates), list)), [])
        return steps_text(given), tuple(given)
    steps: list[Step] = []
    shown: list[Step | str] = []
    is_concrete = True
    for template in templates:
        repeats = dict(each for case in cases for each in _expand(template, case, names))
        is_concrete &= all(repeats.values())
        steps += repeats
        shown += list(repeats)[:_MOST_REPEATS]
        if (rest := len(repeats) - _MOST_REPEATS) > 0:
            shown.append(f"continue with {rest:,} more such steps, which --format jsonl lists.")
    return _numbered(shown), tuple(steps) if is_concrete else ()


def steps_text(steps: Sequence[Step], most: int = _MOST_STEPS) -> str:
    """Of a long list, the last step is shown too, since it may be the query that the others prepare."""
    if (rest := len(steps) - most - 1) > 1:
        return _numbered(
            [*steps[:most], f"continue with {rest:,} more steps, which --format jsonl lists.", steps[-1]]
        )
    return _numbered(steps)


def _numbered(steps: Sequence[Step | str]) -> str:
    sentences = list(_sentences(steps))
    if len(sentences) > 1:
        sentences = [f"({number}) {each[0].upper()}{each[1:]}" for number, each in enumerate(sentences, 1)]
    return " ".join(sentences)


def _expand(template: Mapping[str, str], case: Values, names: Mapping[str, TableName]) -> Iterator[tuple[Step, bool]]:
    """Yield a step for each element of the lists that the template uses, and whether all its values are known."""
    action = Action(template["action"])
    is_on_replica = action not in (Action.SET_ZNODE, Action.DELETE_ZNODE)
    replica = template.get("replica", "{replica}" if is_on_replica else "")
    target, value = template.get("target", ""), template.get("value", "")
    used = dict.fromkeys(name for _, name, _, _ in Formatter().parse(replica + target + value) if name)
    lists = {name: found for name in used if isinstance(found := case.get(name), list)}
    for elements in product(*lists.values()):
        filler = _Filler({**case, **dict(zip(lists, elements, strict=True))})
        name = filler.fill(replica)
        if name in names:
            filler.values["table"] = names[name]
        yield Step(action, name, filler.fill(target), filler.fill(value, action is Action.SQL)), filler.is_complete


def step_text(step: Step) -> str:
    """A repair need not name its replica, so the name is added."""
    text = next(_sentences([step])).removesuffix(";")
    return f"for {step.replica}: {text}" if step.action is Action.REPAIR and step.replica not in text else text


def _sentences(steps: Sequence[Step | str]) -> Iterator[str]:
    """Join the steps that differ only in the replica, and then the statements that run on the same replicas."""
    joined: list[Step | str] = []
    for _, group in groupby(steps, lambda each: isinstance(each, Step) and (each.action, each.target, each.value)):
        first, *rest = group
        if isinstance(first, Step):
            replicas = [each.replica for each in (first, *rest) if isinstance(each, Step)]
            first = Step(first.action, listed(replicas, len(replicas)), first.target, first.value)
            last = joined[-1] if joined else ""
            if isinstance(last, Step) and last.action is first.action is Action.SQL and last.replica == first.replica:
                first = Step(Action.SQL, first.replica, value=f"{last.value}; {first.value}")
                joined.pop()
        joined.append(first)
    for each in joined:
        if isinstance(each, Step):
            is_empty_znode = each.action is Action.SET_ZNODE and not each.value
            sentence = "create the empty znode {target}." if is_empty_znode else _SENTENCES[each.action]
            value = each.value or ("the table" if each.action is Action.REMOVE_PART else "")
            yield sentence.format(replica=each.replica, target=each.target, value=value)
        else:
            yield each


class _Filler:
    """Fills in templates, and notes whether a value was unknown."""

    def __init__(self, values: Values) -> None:
        self.values = dict(values)
        self.is_complete = True

    def fill(self, template: str, is_sql: bool = False) -> str:
        return "".join(
            text + (self._value(name, spec == "sql" or (is_sql and spec != "raw")) if name else "")
            for text, name, spec, _ in Formatter().parse(template)
        )

    def _value(self, name: str, is_sql: bool) -> str:
        value, table = self.values.get(name), self.values.get("table")
        if isinstance(table, tuple):
            value = {"table": Sql(sql_name(table)), "database": table[0], "table_name": table[1]}.get(name, value)
        if name == "partition" and value is None and isinstance(part := self.values.get("part"), PartName):
            value = part.partition_id
        if value is None or value == "":
            self.is_complete = False
            return f"<{name}>" if is_sql else _UNKNOWN.get(name, f"<{name}>")
        if isinstance(value, list):
            return listed(value)
        return string_literal(str(value)) if is_sql and not isinstance(value, Sql | int) else str(value)
