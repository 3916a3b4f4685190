"""The incidents whose remedies the tests execute. Every module in cases/ is loaded."""

from __future__ import annotations

import importlib
import pkgutil
import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import cache
from pathlib import Path

from clickhouse_sim.inspector.diagnosis.findings import Finding
from clickhouse_sim.inspector.diagnosis.remedies.advice import Alternative
from clickhouse_sim.inspector.diagnosis.remedies.steps import Step, Type
from clickhouse_sim.inspector.diagnosis.remedies.templates import KINDS, table_advice
from clickhouse_sim.inspector.diagnosis.waits.explanations import Explanation, Question
from tests.support.incidents.site import Site

Builder = Callable[[Site], object]

IN_THE_LOOP = {
    *(("disk-full", ""), ("send-queue-stopped", "")),
    *(("mutation-failing", "To let"), ("mutation-failing", "If SELECT")),
    *(("table-definition-missing", ""), ("table-definition-missing", "If its disk is gone")),
    *(("parts-were-lost", "If the lost rows"), ("server-unreachable", "If it is down")),
}
"""The kinds and conditions of the remedies that the pinned seeds of tests/remedies execute instead."""

LOOK = "To look at their rows"
LET_RUN = "To let"
DROP_DETACHED = "For each part whose rows the table has"
_EXPECTED = re.compile(r"expect (at most )?([0-9,]+) rows? from SELECT count\(\) FROM default\.t on")


def lacks(feature: str) -> str:
    """Return a reason for `Incident.not_on_18`."""
    return f"ClickHouse 18.16 has no {feature}"


def begins_as(template: str, condition: str) -> bool:
    return bool(re.match(".+".join(map(re.escape, re.split(r"\{\w+\}", template))), condition))


@dataclass(frozen=True)
class Incident:
    """`build` causes `kind`. Afterwards, every running replica must have exactly the keys `rows`.

    `when` is the start of an alternative's condition, as the toml file or the rule has it. Without it, the first
    choice runs. With `inserts`, the operator then adds that many rows from the side table.
    `replica` selects among several reports of the kind. `fills` are the values that an operator must supply, with
    the replica to act on as "replica". `then` is a kind that the risk announces, and whose remedy runs next;
    `then_when` is its `when`.
    `remains` are the kinds that `check` still reports. A `transient` incident would end without a remedy.
    `not_on_18` says why ClickHouse 18.16 cannot express the incident or its remedy. With `injects_bug`, the
    model may raise a logical error.
    """

    name: str
    kind: str
    build: Builder
    rows: Sequence[int]
    when: str = ""
    replica: str | None = None
    fills: Mapping[str, object] = field(default_factory=dict)
    then: str = ""
    then_when: str = ""
    inserts: int = 0
    remains: Sequence[str] = ()
    transient: bool = False
    not_on_18: str = ""
    injects_bug: bool = False

    def arise(self, site: Site) -> Finding | Explanation:
        """Build the incident, and return its report after the replicas had time to end it by themselves."""
        self.build(site)
        if not self.transient:
            site.sleep(site.retry_seconds)
        return _awaited(site, self.kind, self.replica, self.transient)

    def plan(self, site: Site, found: Finding | Explanation) -> Alternative:
        if self.fills:
            (table,) = site.diagnosis().tables
            found = replace(found, advice=table_advice(self.kind, table, self.fills["replica"], self.fills))
        return chosen(found, self.when)

    def steps(self, site: Site, found: Finding | Explanation) -> tuple[Step, ...]:
        return self.plan(site, found).steps

    def verify(self, site: Site) -> None:
        """Build the incident, execute its remedy, and check the diagnosis and the rows."""
        with site.stack:
            found = self.arise(site)
            plan = self.plan(site, found)
            site.execute(plan.steps)
            if self.then:
                found = _awaited(site, self.then, None, False)
                plan = chosen(found, self.then_when)
                site.execute(plan.steps)
            expected = _EXPECTED.search(plan.rows)
            added = _insert_missing(site, plan) if self.inserts else 0
            assert added == self.inserts, f"the side tables had {added} further rows"
            self.assert_cured(site)
            if expected:
                promised, count = int(expected[2].replace(",", "")), len(self.rows) - added
                assert count <= promised if expected[1] else count == promised, plan.rows

    def assert_cured(self, site: Site) -> None:
        """Copies in detached/ are dropped once the table has its rows, which are then counted again."""
        self._await(site, may_remain={"rows-detached"})
        for found in site.diagnosis().findings():
            if found.kind == "rows-detached" and found.kind not in self.remains:
                assert not found.steps
                site.execute(chosen(found, DROP_DETACHED).steps)
                self._await(site, may_remain=set())

    def _await(self, site: Site, may_remain: set[str]) -> None:
        def is_clean() -> bool:
            diagnosis = site.diagnosis()
            if self.kind in site.restored_in_two_rounds:
                site.execute(next((each.steps for each in diagnosis.findings() if each.kind == "znodes-missing"), ()))
            kinds = {each.kind for each in diagnosis.findings()} - site.lasting_kinds
            causes = {each.cause for each in diagnosis.explanations(Question())}
            is_expected = set(self.remains) <= kinds <= {*self.remains, *may_remain}
            return is_expected and causes <= {"send-queue-broken"} & kinds

        site.sleep(site.retry_seconds)  # a part that is missing is reported only when it is overdue
        site.until(is_clean, lambda: f"{_state(site)}\nExpected {list(self.rows)}, found {_keys(site)}")
        found = _keys(site)
        assert found == {name: list(self.rows) for name in found}, f"expected {self.rows}, found {found}"
        assert found or not self.rows


def chosen(found: Finding | Explanation, when: str = "") -> Alternative:
    """Return the first choice, or the alternative whose condition starts with `when`."""
    plans = [found.advice.first]
    if when:
        plans = [each for each in found.alternatives if begins_as(when, each.condition)]
    assert any(plan.steps for plan in plans), f"no steps in: {found.remedy}"
    return plans[0]


def _insert_missing(site: Site, plan: Alternative) -> int:
    """Act as an operator who has looked at the side tables, and wants the rows that the table lacks."""
    added = 0
    for step in (step for step in plan.steps if step.type is Type.CREATE_TABLE):
        name = site.name_of(step.replica)
        site.settle()
        missing = f"SELECT * FROM {'.'.join(step.table)} EXCEPT DISTINCT SELECT * FROM t"
        added += int(site.sql(name, f"SELECT count() FROM ({missing})")[0][0])
        site.sql(name, f"INSERT INTO t {missing}")
    return added


_INCIDENTS: dict[str, Incident] = {}


def incident(kind: str, rows: Sequence[int], **options: object) -> Callable[[Builder], Builder]:
    """Register the decorated builder, with the other fields of `Incident` as options. It may be repeated."""

    def register(build: Builder) -> Builder:
        name = f"{kind}:{build.__name__}"
        if "when" in options:
            name += ":alternative"
        assert name not in _INCIDENTS, f"{name} is registered twice"
        _INCIDENTS[name] = Incident(name, kind, build, rows, **options)
        return build

    return register


@cache
def incidents() -> dict[str, Incident]:
    for module in pkgutil.iter_modules([str(Path(__file__).with_name("cases"))]):
        importlib.import_module(f"{__package__}.cases.{module.name}")
    return _INCIDENTS


def untested() -> list[str]:
    """Return the remedies and alternatives with steps that no incident executes."""
    missing = []
    for kind, keys in KINDS.items():
        if kind.startswith("database-"):  # test_database_replicas.py executes these
            continue
        if kind == "column-not-converted":  # conformance/clickhouse_26/test_column_types.py executes these
            continue
        if kind == "too-many-broken-parts":  # conformance/clickhouse_26/test_failed_loads.py executes these
            continue
        if kind == "send-queue-partition-limit":  # conformance/clickhouse_26/test_send_queues.py executes these
            continue
        tested = [each.when for each in incidents().values() if each.kind == kind]
        tested += (when for looped, when in IN_THE_LOOP if looped == kind)
        # Any other condition is that of a first choice which the rule has refused.
        conditions = [each["when"] for each in keys.get("alternatives", ())]
        has_first = any(not any(_selects(when, condition) for condition in conditions) for when in tested)
        # conformance/clickhouse_18/test_ddl_queue.py executes these two.
        if "steps" in keys and not has_first and kind not in ("ddl-task-running", "ddl-host-absent"):
            missing.append(kind)
        missing += [
            f"{kind}: {each['when']}"
            for each in keys.get("alternatives", ())
            if "steps" in each and not any(_selects(when, each["when"]) for when in tested)
        ]
    return missing


def _selects(when: str, template: str) -> bool:
    return bool(when) and (template.startswith(when) or begins_as(template, when))


def _awaited(site: Site, kind: str, replica: str | None, may_wait: bool) -> Finding | Explanation:
    return site.until(lambda: _report(site, kind, replica, may_wait), lambda: f"no {kind} in {_state(site)}")


def _report(site: Site, kind: str, replica: str | None, may_wait: bool) -> Finding | Explanation | None:
    diagnosis = site.diagnosis()
    found = [each for each in diagnosis.findings() if each.kind == kind]
    found += [
        each
        for each in diagnosis.explanations(Question())
        if each.cause == kind and (may_wait or each.verdict != "waiting")
    ]
    return next((each for each in found if replica in (None, each.replica)), None)


def _keys(site: Site) -> dict[str, list[int]]:
    return {name: site.keys(name) for name in site.running if site.has_table(name)}


def _state(site: Site) -> str:
    diagnosis = site.diagnosis()
    lines = [f"{each.kind} on {each.replica}: {each.evidence}" for each in diagnosis.findings()]
    lines += [f"{each.verdict} {each.cause}: {each.explanation}" for each in diagnosis.explanations(Question())]
    return "\n".join(lines) or "a healthy cluster"
