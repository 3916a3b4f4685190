"""Entities that are not tables: SQL functions, users, roles, workloads and the like. No command returns rows."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field


@dataclass(frozen=True, slots=True)
class Right:
    """A privilege on a `path`: empty for `*.*`, or a database, table and column. A role has the privilege ROLE."""

    privilege: str
    path: tuple[str, ...]
    with_option: bool = False
    is_revoked: bool = False


ROLE = "ROLE"


@dataclass(frozen=True, slots=True)
class Entity:
    """`kind` is the keyword after CREATE. `clauses` are the rest of that statement, by their first keywords."""

    kind: str
    name: str
    clauses: Mapping[str, str] = field(default_factory=dict)
    rights: tuple[Right, ...] = ()
    uuid: str = ""


@dataclass(frozen=True, slots=True)
class CreateEntities:
    """In these commands, `keyword` is the `kind` of the entities."""

    keyword: str
    names: tuple[str, ...]
    clauses: Mapping[str, str]
    if_not_exists: bool = False
    or_replace: bool = False


@dataclass(frozen=True, slots=True)
class AlterEntities:
    """Replace the given clauses, and the name if `new_name` is set."""

    keyword: str
    names: tuple[str, ...]
    clauses: Mapping[str, str]
    if_exists: bool = False
    new_name: str = ""


@dataclass(frozen=True, slots=True)
class DropEntities:
    keyword: str
    names: tuple[str, ...]
    if_exists: bool = False


@dataclass(frozen=True, slots=True)
class ChangeRights:
    """GRANT or REVOKE for users and roles; with `all_except`, for all the others.

    A revoked right `with_option` takes only the option away. `replaces` first removes all privileges, or all roles.
    """

    names: tuple[str, ...]
    rights: tuple[Right, ...]
    all_except: bool = False
    replaces: bool = False


EntityCommand = CreateEntities | AlterEntities | DropEntities | ChangeRights
