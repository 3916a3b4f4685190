"""A client's session, and the SET and USE statements that change it."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field, replace

from clickhouse_sim.sql.constraints import check_constraints
from clickhouse_sim.sql.context import CLICKHOUSE, Context, Profile, name_at
from clickhouse_sim.sql.query_settings import canonical_name, checked_settings, default_of, setting_type
from clickhouse_sim.sql.temporary.tables import TemporaryTables
from replica.sql_engine.syntax import Node, settings_of, walk


class Session:
    """Holds the context and the temporary tables between statements. For one statement at a time."""

    def __init__(self, profile: Profile = CLICKHOUSE) -> None:
        self.context = Context(profile.of_user.database, dict(profile.of_user.settings), profile=profile)
        self.temporary = TemporaryTables()


@dataclass(frozen=True, slots=True)
class ContextChange:
    """SET, USE or a SETTINGS clause. The settings in `reset` return to their defaults."""

    database: str = ""
    settings: Mapping[str, str] = field(default_factory=dict)
    parameters: Mapping[str, str] = field(default_factory=dict)
    reset: tuple[str, ...] = ()

    def applied_to(self, context: Context) -> Context:
        """Raises as `check_constraints`."""
        changes = {**{name: default_of(name) for name in self.reset}, **self.settings}
        _check_changes(changes, context)
        kept = {name: value for name, value in context.settings.items() if name not in self.reset}
        return replace(
            context,
            database=self.database or context.database,
            settings={**kept, **self.settings},
            parameters={**context.parameters, **self.parameters},
        )


def check_inner_settings(tree: Node, context: Context) -> None:
    """Check every SETTINGS clause of a statement against the constraints. Raises as `check_constraints`."""
    for node in walk(tree) if context.profile.of_user.has_constraints else ():
        if node["type"] == "SetQuery" and node is not tree:
            _check_changes(settings_of(node), context)


def _check_changes(changes: Mapping[str, str], context: Context) -> None:
    if (profile := context.profile.of_user).has_constraints:
        known = {canonical_name(name): value for name, value in changes.items() if setting_type(name)}
        check_constraints(profile, context.effective_settings, known)


def parse_change(node: Node) -> ContextChange:
    """Raises as `checked_settings`."""
    return ContextChange(
        name_at(node, "database"),
        checked_settings(settings_of(node)),
        {each["name"]: each["value"] for each in node.get("query_parameters", ())},
        tuple(map(canonical_name, node.get("default_settings", ()))),
    )
