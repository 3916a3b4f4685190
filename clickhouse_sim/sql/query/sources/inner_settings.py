"""The SETTINGS clauses of subqueries and views."""

from __future__ import annotations

from collections.abc import Mapping

from clickhouse_sim.sql.session.query_settings import select_settings
from clickhouse_sim.sql.session.session import PROFILE, parse_change
from clickhouse_sim.sql.text.references import Reference
from replica.api.errors import NotImplementedInModel
from replica.definition.sql_engine.syntax import (
    Node,
    string_node,
    walk,
)

SEQUENTIAL = "select_sequential_consistency"


def restrict_settings(select: Node) -> None:
    """Apply the rules for session settings to the SETTINGS clause of a subquery or view."""
    given = parse_change(select.pop("settings", {})).settings
    if PROFILE in given:
        raise NotImplementedInModel("A subquery or view cannot select a profile: move it to the outer SETTINGS")
    kept = {SEQUENTIAL: given[SEQUENTIAL]} if SEQUENTIAL in given else {}  # for `settings_at`
    if settings := select_settings(given) | kept:
        changes = [{"name": name, "value": string_node(value)["value"]} for name, value in settings.items()]
        select["settings"] = {"type": "SetQuery", "changes": changes}


def settings_at(reference: Reference, tree: Node, outer: Mapping[str, str]) -> dict[str, str]:
    """Return the outer settings, overridden by those of the SELECTs around a reference."""
    settings = dict(outer)
    for select in (node for node in walk(tree) if node["type"] == "SelectQuery" and "settings" in node):
        if any(each is reference.select for each in walk(select)):
            settings |= parse_change(select["settings"]).settings
    return settings
