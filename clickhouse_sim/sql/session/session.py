"""A client's session, and the SET and USE statements that change it."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field, replace

from clickhouse_sim.sql.session.constraints import check_constraints, check_restrictions_stay, check_unchanged
from clickhouse_sim.sql.session.context import CLICKHOUSE, Context, Profile, name_at
from clickhouse_sim.sql.session.query_settings import canonical_name, checked_settings, default_of, setting_type
from clickhouse_sim.sql.session.temporary.tables import TemporaryTables
from replica.api.errors import NotImplementedInModel, error_class
from replica.definition.sql_engine.syntax import Node, settings_of, walk
from replica.protocol.configured import UserProfile
from replica.protocol.quoting import abbreviated

PROFILE = "profile"
"""Not a setting: it stands for the settings and constraints of a profile (Context.cpp, `setSettingWithLock`)."""


class Session:
    """Holds the context and the temporary tables between statements. For one statement at a time."""

    def __init__(self, profile: Profile = CLICKHOUSE) -> None:
        self.context = Context(profile.of_user.database, dict(profile.of_user.settings), profile=profile)
        self.temporary = TemporaryTables()

    def note_temporary_tables(self) -> None:
        self.context = replace(self.context, temporary_tables=self.temporary.names)


@dataclass(frozen=True, slots=True)
class ContextChange:
    """SET, USE or a SETTINGS clause. The settings in `reset` return to their defaults."""

    database: str = ""
    settings: Mapping[str, str] = field(default_factory=dict)
    parameters: Mapping[str, str] = field(default_factory=dict)
    reset: tuple[str, ...] = ()

    def applied_to(self, context: Context) -> Context:
        """Raises as `check_constraints` and `_named_profile`."""
        if not (self.database or self.settings or self.parameters or self.reset):
            return context
        settings: dict[str, str] = {}
        profile = context.profile
        for name, value in self.settings.items():
            if name == PROFILE:
                named = _named_profile(value, context)
                settings.update(named.settings)
                profile = replace(profile, selected=profile.of_user.with_constraints_of(named))
            else:
                settings[name] = value
        _check_changes({**{name: default_of(name) for name in self.reset}, **settings}, context)
        kept = {name: value for name, value in context.settings.items() if name not in self.reset}
        return replace(
            context,
            database=self.database or context.database,
            settings={**kept, **settings},
            profile=profile,
            parameters={**context.parameters, **self.parameters},
        )


def _named_profile(name: str, context: Context) -> UserProfile:
    """Raises THERE_IS_NO_PROFILE, and NotImplementedInModel for a profile that cannot be applied."""
    profiles = {"default": UserProfile(), **context.profile.configured.profiles}
    if name not in profiles:
        raise error_class(180, "THERE_IS_NO_PROFILE")(
            f"There is no settings profile `{abbreviated(name)}` in the configuration, which has "
            f"{', '.join(profiles)}. Define it in a file for --config; CREATE SETTINGS PROFILE has no effect"
        )
    if refusal := profiles[name].refusal:
        raise NotImplementedInModel(refusal)
    return profiles[name]


def checked_changes(settings: Mapping[str, str]) -> dict[str, str]:
    """As `checked_settings`, but keep `profile` in its place for a `ContextChange`."""
    checked: dict[str, str] = {}
    for name, value in settings.items():
        checked |= {name: value} if name == PROFILE else checked_settings({name: value})
    return checked


def check_inner_settings(tree: Node, context: Context) -> None:
    """Check every SETTINGS clause of a statement against the constraints. Raises as `check_constraints`."""
    if not _is_restricted(context):
        return
    for node in walk(tree):
        if node["type"] == "SetQuery" and node is not tree:
            _check_changes(settings_of(node), context)


def _is_restricted(context: Context) -> bool:
    """Return whether a change of a setting could be refused. Most sessions can skip the checks."""
    return context.profile.of_user.has_constraints or bool(context.settings.keys() & {"readonly", "allow_ddl"})


def _check_changes(changes: Mapping[str, str], context: Context) -> None:
    if not _is_restricted(context):
        return
    profile, current = context.profile.of_user, context.effective_settings
    known = {canonical_name(name): value for name, value in changes.items() if setting_type(name)}
    check_restrictions_stay(current, known)
    if context.has_fixed_settings:
        check_unchanged(profile, current, known)
    check_constraints(profile, current, known)


def parse_change(node: Node) -> ContextChange:
    """Raises as `checked_settings`."""
    return ContextChange(
        name_at(node, "database"),
        checked_changes(settings_of(node)),
        {each["name"]: each["value"] for each in node.get("query_parameters", ())},
        tuple(canonical_name(name) for name in node.get("default_settings", ()) if name != PROFILE),
    )
