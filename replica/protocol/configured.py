"""What a user's ClickHouse configuration sets besides the clusters. It is the same on all servers."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field, fields
from typing import Any

DEFAULT_USER = "default"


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

    @property
    def has_constraints(self) -> bool:
        return bool(self.minimum or self.maximum or self.constant)


@dataclass(frozen=True, slots=True)
class Configured:
    """`server` has names of `ServerSettings`. An empty `replica_path` or `replica_name` means ClickHouse's default.

    `profile` is the default profile, which applies to background work and lies under each user's own.
    `unconfirmed_macros` have the value of one server, and the files do not say that the others share it.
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

    @classmethod
    def from_record(cls, record: Any) -> Configured:
        """Return the value whose `asdict` went through JSON. Raises TypeError and AttributeError."""
        users = {name: _profile(each) for name, each in record.get("users", {}).items()}
        configured = cls(**{**record, "profile": _profile(record.get("profile", {})), "users": users})
        _require_text(
            *(getattr(configured, each.name) for each in fields(cls) if each.name not in ("profile", "users"))
        )
        return configured

    def profile_of(self, login: str) -> UserProfile:
        """A name that the configuration lacks stands for the user `default`."""
        return self.users.get(login) or self.users.get(DEFAULT_USER, self.profile)

    def table_defaults(self, *, is_replicated: bool) -> dict[str, str]:
        """Return the settings of a table that does not set them (Context.cpp, `getReplicatedMergeTreeSettings`)."""
        return {**self.merge_tree, **(self.replicated_merge_tree if is_replicated else {})}


def _profile(record: Any) -> UserProfile:
    profile = UserProfile(**{**record, "constant": tuple(record.get("constant", ()))})
    _require_text(profile.settings, profile.minimum, profile.maximum, profile.database, *profile.constant)
    return profile


def _require_text(*values: Any) -> None:
    if not all(isinstance(each, str) or all(isinstance(text, str) for text in each.values()) for each in values):
        raise TypeError
