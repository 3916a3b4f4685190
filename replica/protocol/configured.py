"""What a user's ClickHouse configuration sets besides the clusters. It is the same on all servers."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field, fields, replace
from typing import Any

DEFAULT_USER = "default"
DEPLOYMENTS = ("default", "cloud", "operator")


@dataclass(frozen=True, slots=True)
class UserProfile:
    """The settings that a user's sessions start with, and their constraints (SettingsConstraints.cpp).

    `refusal` names what the model cannot apply. Such a user cannot connect.
    """

    settings: Mapping[str, str] = field(default_factory=dict)
    minimum: Mapping[str, str] = field(default_factory=dict)
    maximum: Mapping[str, str] = field(default_factory=dict)
    constant: tuple[str, ...] = ()
    database: str = "default"
    refusal: str = ""
    changeable_in_readonly: tuple[str, ...] = ()

    @property
    def has_constraints(self) -> bool:
        return bool(self.minimum or self.maximum or self.constant)

    def with_constraints_of(self, other: UserProfile) -> UserProfile:
        """A later bound replaces an earlier one, and a constant stays constant (`SettingsConstraints::merge`)."""
        return replace(
            self,
            minimum={**self.minimum, **other.minimum},
            maximum={**self.maximum, **other.maximum},
            constant=tuple(sorted({*self.constant, *other.constant})),
            changeable_in_readonly=tuple(sorted({*self.changeable_in_readonly, *other.changeable_in_readonly})),
        )


@dataclass(frozen=True, slots=True)
class Configured:
    """`server` has names of `ServerSettings`. An empty `replica_path` or `replica_name` means ClickHouse's default.

    `profile` is the default profile, which applies to background work and is the base of each user's own.
    `unconfirmed_macros` have the value of one server, and the files do not show that the others share it.
    `profiles` are those that `SET profile` can select. `withheld_macros` get no default value. `namesakes` maps
    each server that has the same configured {replica} as another to that name.
    """

    time_zone: str = "UTC"
    server: Mapping[str, str] = field(default_factory=dict)
    merge_tree: Mapping[str, str] = field(default_factory=dict)
    replicated_merge_tree: Mapping[str, str] = field(default_factory=dict)
    replica_path: str = ""
    replica_name: str = ""
    profile: UserProfile = field(default_factory=UserProfile)
    users: Mapping[str, UserProfile] = field(default_factory=dict)
    unconfirmed_macros: Mapping[str, str] = field(default_factory=dict)
    profiles: Mapping[str, UserProfile] = field(default_factory=dict)
    withheld_macros: tuple[str, ...] = ()
    namesakes: Mapping[str, str] = field(default_factory=dict)
    deployment: str = "default"

    @property
    def is_cloud(self) -> bool:
        return self.deployment == "cloud"

    @property
    def has_replicated_default(self) -> bool:
        """True if the database `default` has the Replicated engine."""
        return self.deployment != "default"

    @classmethod
    def from_record(cls, record: Any) -> Configured:
        """Return the value whose `asdict` went through JSON. Raises TypeError and AttributeError."""
        parsed: dict[str, Any] = {
            key: {name: _profile(profile) for name, profile in record.get(key, {}).items()}
            for key in ("users", "profiles")
        }
        parsed["profile"] = _profile(record.get("profile", {}))
        parsed["withheld_macros"] = tuple(record.get("withheld_macros", ()))
        configured = cls(**{**record, **parsed})
        _require_text(*(getattr(configured, member.name) for member in fields(cls) if member.name not in parsed))
        if configured.deployment not in DEPLOYMENTS:
            raise TypeError
        return configured

    def profile_of(self, login: str) -> UserProfile:
        """A name that the configuration lacks stands for the user `default`."""
        return self.users.get(login) or self.users.get(DEFAULT_USER, self.profile)

    def table_defaults(self, *, is_replicated: bool) -> dict[str, str]:
        """Return the settings of a table that does not set them (Context.cpp, `getReplicatedMergeTreeSettings`)."""
        return {**self.merge_tree, **(self.replicated_merge_tree if is_replicated else {})}


def _profile(record: Any) -> UserProfile:
    names = {key: tuple(record.get(key, ())) for key in ("constant", "changeable_in_readonly")}
    profile = UserProfile(**{**record, **names})
    _require_text(*profile.changeable_in_readonly)
    _require_text(profile.settings, profile.minimum, profile.maximum, profile.database, *profile.constant)
    return profile


def _require_text(*values: Any) -> None:
    if not all(isinstance(value, str) or all(isinstance(text, str) for text in value.values()) for value in values):
        raise TypeError
