"""Enforce the constraints of a user's profile on changes of settings (SettingsConstraints.cpp)."""

from __future__ import annotations

import re
from collections.abc import Mapping

from clickhouse_sim.sql.session.query_settings import amount, default_of
from replica.api.errors import QueryIsProhibited, Readonly, error_class
from replica.protocol.configured import UserProfile

_NUMBER = re.compile(r"(?i)[0-9]+(\.[0-9]+)?([kmgt]i?)?|true|false")
_SWITCHES = {"false": "0", "true": "1"}


def check_constraints(profile: UserProfile, current: Mapping[str, str], changes: Mapping[str, str]) -> None:
    """Raise SETTING_CONSTRAINT_VIOLATION. Names are canonical. Assigning the current value is always allowed."""
    for name, value in changes.items():
        if name in profile.constant:
            rule = "should not be changed"
        elif name in profile.minimum and _number(value) < _number(profile.minimum[name]):
            rule = f"shouldn't be less than {profile.minimum[name]}"
        elif name in profile.maximum and _number(value) > _number(profile.maximum[name]):
            rule = f"shouldn't be greater than {profile.maximum[name]}"
        else:
            continue
        if _normal(value) != _normal(current.get(name, default_of(name))):
            raise error_class(452, "SETTING_CONSTRAINT_VIOLATION")(
                f"Setting {name} {rule}: see the constraints of the profile in the configuration"
            )


def changeable_in_readonly(profile: UserProfile) -> tuple[str, ...]:
    """Return the settings that a session with `readonly = 1` may change. Some only shape the result."""
    return ("limit", "offset", "default_format", *profile.changeable_in_readonly)


def check_unchanged(profile: UserProfile, current: Mapping[str, str], changes: Mapping[str, str]) -> None:
    """Raise READONLY for a change that a session with `readonly = 1` may not make."""
    for name, value in changes.items():
        is_changed = _normal(value) != _normal(current.get(name, default_of(name)))
        if is_changed and name not in changeable_in_readonly(profile):
            raise Readonly(f"Cannot modify '{name}' setting in readonly mode: readonly = 2 allows that")


def check_restrictions_stay(current: Mapping[str, str], changes: Mapping[str, str]) -> None:
    """Keep a client from changing `readonly` or `allow_ddl` once they restrict it."""
    readonly, allow_ddl = current.get("readonly", "0"), current.get("allow_ddl", "1")
    if _normal(readonly) != 0 and _normal(changes.get("readonly", readonly)) != _normal(readonly):
        raise Readonly("Cannot modify 'readonly' setting in readonly mode")
    if _normal(allow_ddl) == 0 and _normal(changes.get("allow_ddl", allow_ddl)) != 0:
        raise QueryIsProhibited("Cannot modify 'allow_ddl' setting when DDL queries are prohibited for the user")


def _number(text: str) -> float:
    return amount(_SWITCHES.get(text.lower(), text))


def _normal(text: str) -> str | float:
    return _number(text) if _NUMBER.fullmatch(text) else text
