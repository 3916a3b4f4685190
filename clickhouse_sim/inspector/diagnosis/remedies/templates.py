"""The advice for each kind of cause or finding, from remedies/*.toml.

A kind has these keys, all optional:

- `steps`: the first choice. Each has the type `do`, the replica `on` ("{replica}" unless given), and the `name` and
  `text` of that type. A string names a value that has steps.
- `needs`: the values without which the steps do not apply, and are left out.
- `when`: the condition under which the steps are offered if the rule refuses them.
- `before` and `note`: sentences before and after the steps. `risk` is that of the steps, or a warning if the kind
  has none. `setting` is the limit involved.
- `collect`: what to collect if there is no first choice.
- `alternatives`: each has a condition `when`, and may have `needs`, `steps`, `risk` and `note`. With `each`, it is
  repeated for the further values in each element of that list. `most` limits the steps in its text.

`{name}` stands for a value, and `{name:literal}` for it as an SQL string. A step that uses a list is repeated for
each element. If a value is missing, None or "", the text shows <name> and the steps are a draft.
"""

from __future__ import annotations

import tomllib
from collections.abc import Iterator, Mapping
from dataclasses import replace
from importlib.resources import files
from itertools import product
from string import Formatter
from typing import Any

from clickhouse_sim.inspector.diagnosis.remedies.advice import Advice, Alternative
from clickhouse_sim.inspector.diagnosis.remedies.remedy_values import TABLE_VALUES
from clickhouse_sim.inspector.diagnosis.remedies.step_lines import MOST_STEPS
from clickhouse_sim.inspector.diagnosis.remedies.steps import Action, Step, Type
from clickhouse_sim.inspector.model.database_servers import may_replicate_ddl
from clickhouse_sim.inspector.model.table import Table
from clickhouse_sim.inspector.sources.discovery import TableName, sql_name
from replica.protocol.plurals import listed
from replica.protocol.quoting import string_literal

Keys = Mapping[str, Any]

KINDS: dict[str, dict[str, Any]] = {
    kind: keys
    for file in sorted(files(__package__).iterdir(), key=lambda each: each.name)
    if file.name.endswith(".toml")
    for kind, keys in tomllib.loads(file.read_text("utf-8")).items()
}

_REPLICATED_DDL = (Type.DROP_TABLE, Type.DETACH_TABLE)
_UNKNOWN = {"other": "another replica", "peers": "the other replicas", "recent_peers": "the other replicas"}


class _Values(dict[str, Any]):
    """The values for one case of a kind. Those of `TABLE_VALUES` are computed when a template asks for them."""

    def __init__(self, values: Keys, table: Table | None = None) -> None:
        super().__init__(values)
        self.table = table

    def __missing__(self, name: str) -> Any:
        if self.table and name in TABLE_VALUES:
            return self.setdefault(name, TABLE_VALUES[name](self.table, self["replica"]))
        return None

    def extended(self, values: Keys) -> _Values:
        return _Values({**self, **values}, self.table)

    def has(self, name: str) -> bool:
        return self[name] not in (None, "")

    def table_on(self, replica: str) -> TableName | None:
        names = (each.table_name for each in (self.table.replicas if self.table else ()) if each.name == replica)
        return next(names, None) or self["table"]

    def fill(self, template: str) -> str:
        pieces = Formatter().parse(template)
        return "".join(text + (self._text(name, spec) if name else "") for text, name, spec, _ in pieces)

    def _text(self, name: str, spec: str | None) -> str:
        value = self[name]
        if not self.has(name):
            return _UNKNOWN.get(name, f"<{name}>")
        if isinstance(value, tuple):
            return sql_name(value)
        if isinstance(value, list):
            return listed(value)
        return string_literal(value) if spec == "literal" else str(value)


def advice(kind: str, table: TableName | None = None, path: str = "", replica: str = "", **values: Any) -> Advice:
    """`replica` is the one to act on, which need not be the one that waits."""
    return _advice(KINDS[kind], [_Values({"table": table, "path": path, "replica": replica, **values})])


def table_advice(kind: str, table: Table, replica: str, *cases: Keys) -> Advice:
    """Return one remedy for all `cases`: each step is repeated for the values of each, without duplicates."""
    common = _Values({"table": table.table_name, "path": table.path, "replica": replica}, table)
    common["table"] = name = common.table_on(replica)
    common["replicates_ddl"] = may_replicate_ddl(table.snapshot, name[0] if name else "")
    return _advice(KINDS[kind], [common.extended(case) for case in cases or [{}]])


def _advice(keys: Keys, cases: list[_Values]) -> Advice:
    """The steps cover all `cases`, and the texts take their values from the first."""
    options = [_choice(option, each) for option in keys.get("alternatives", ()) for each in _variants(option, cases)]
    first = _choice(keys, next(_variants(keys, cases), None)) or Alternative()
    if "steps" in keys and not first.plan:  # its risk and its note are about the steps
        first = Alternative()
    before, collect = (cases[0].fill(keys.get(key, "")) for key in ("before", "collect"))
    return Advice(keys.get("setting", ""), before, first, collect, tuple(filter(None, options)))


def _variants(keys: Keys, cases: list[_Values]) -> Iterator[list[_Values]]:
    """Yield the cases of each choice that a template gives."""
    cases = [case for case in cases if all(map(case.has, keys.get("needs", ())))]
    if "each" in keys:
        distinct = {repr(element): case.extended(element) for case in cases for element in case[keys["each"]] or ()}
        yield from ([case] for case in distinct.values())
    elif cases:
        yield cases


def _choice(keys: Keys, cases: list[_Values] | None) -> Alternative | None:
    """Return None for a plan that would drop or detach a table on every server of a Replicated database."""
    if not cases:
        return None
    plan: list[Step] = []
    for template in keys.get("steps", ()):
        if isinstance(template, str):
            plan += next(filter(None, (case[template] for case in cases)), ())
        else:
            plan += dict.fromkeys(step for case in cases for step in _steps(template, case))
    if cases[0]["replicates_ddl"] and any(step.type in _REPLICATED_DDL for step in plan):
        return None
    condition, risk, note = (cases[0].fill(keys.get(key, "")) for key in ("when", "risk", "note"))
    return Alternative(condition, tuple(plan), risk, "", note, keys.get("most", MOST_STEPS))


def _steps(template: Mapping[str, str], case: _Values) -> Iterator[Step]:
    """Yield a step for each element of the lists that the template uses."""
    step = Step(Type[template["do"]])
    if step.action in (Action.SET_ZNODE, Action.DELETE_ZNODE):
        default = {"on": "", "name": "{replica}" if "{name}" in step.type.templates[1] else ""}
    else:
        default = {"on": "{replica}", "name": ""}
    texts = [{**default, "text": "", **template}[key] for key in ("on", "name", "text")]
    used = dict.fromkeys(name for _, name, _, _ in Formatter().parse("".join(texts)) if name)
    lists = {name: case[name] for name in used if isinstance(case[name], list)}
    # Steps that do the same must be equal, so each gets only the fields that its type uses.
    fields = "".join(step.type.templates)
    has_table = any(field in fields for field in ("{table}", "{where}", "{database}"))
    for elements in product(*lists.values()):
        values = case.extended(dict(zip(lists, elements, strict=True)))
        replica, name, text = map(values.fill, texts)
        table = values.table_on(replica) if has_table else None
        is_draft = not all(map(values.has, used)) or (has_table and not table)
        path = values["path"] if "{path" in fields else ""
        yield replace(step, replica=replica, table=table, name=name, text=text, path=path, is_draft=is_draft)
