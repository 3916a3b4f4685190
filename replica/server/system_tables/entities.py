"""The system tables about SQL functions, users, roles and other entities.

ClickHouse has no `system.declarations`. It lists them all, and the SHOW statements read it.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable

from replica.api.commands.entities import ROLE, Entity
from replica.definition.metadata.entity_statements import create_entity_query, grant_queries
from replica.definition.metadata.rights import has_parameter
from replica.server.system_tables.asked import Asked, SystemTable
from replica.server.system_tables.columns import Columns, Row

_STORED = "name String; id UUID; storage String"
_GRANTEE = "user_name Nullable(String); role_name Nullable(String)"


def _table(kind: str, columns: str, rows_of: Callable[[Entity], Iterable[Row]] = lambda entity: [{}]) -> SystemTable:
    """Return a table about the entities of a kind, or of all. It gets those of the common columns that it has."""
    parsed = Columns.parse(columns.replace("; ", "\n"))
    names = {each.name for each in parsed.columns}

    def common(entity: Entity) -> Row:
        row = {
            "kind": entity.kind,
            "name": entity.name,
            f"{entity.kind.lower()}_name": entity.name,
            "storage": "local_directory",
            "create_query": create_entity_query(entity),
            "parent": entity.clauses.get("IN", "").strip("`"),
            **({"id": entity.uuid} if entity.uuid else {}),
        }
        return {name: value for name, value in row.items() if name in names}

    async def rows(asked: Asked) -> list[Row]:
        entities = [each for each in asked.entities if kind in ("", each.kind)]
        return await asked.share.environment.workers.run(
            "list entities", lambda: [{**common(each), **row} for each in entities for row in rows_of(each)]
        )

    return SystemTable(parsed, rows)


def _grants(entity: Entity) -> Iterable[Row]:
    for right in entity.rights:
        if right.privilege != ROLE:
            path = [each.removesuffix("*") for each in right.path]
            keys = ("access_object",) if has_parameter(right.privilege) else ("database", "table", "column")
            yield {
                **dict(zip(keys, path, strict=False)),
                "access_type": right.privilege,
                "is_partial_revoke": int(right.is_revoked),
                "grant_option": int(right.with_option),
                "is_wildcard": int(tuple(path) != right.path),
            }


def _role_grants(entity: Entity) -> Iterable[Row]:
    defaults = [each.strip("`'") for each in re.split(", | ", entity.clauses.get("DEFAULT ROLE", "ALL"))]
    for right in entity.rights:
        if right.privilege == ROLE:
            yield {
                "granted_role_name": right.path[0],
                "granted_role_is_default": int((right.path[0] in defaults) != (defaults[0] == "ALL")),
                "with_admin_option": int(right.with_option),
            }


def _user(entity: Entity) -> Iterable[Row]:
    yield {"auth_type": entity.clauses["IDENTIFIED"].removeprefix("WITH ").split(", ")}


ENTITY_TABLES = {
    "declarations": _table(
        "",
        "kind String; name String; create_query String; grants Array(String)",
        lambda entity: [{"grants": grant_queries(entity)}],
    ),
    "user_defined_functions": _table("FUNCTION", "name String; create_query String"),
    "users": _table("USER", f"{_STORED}; auth_type Array(String)", _user),
    "roles": _table("ROLE", _STORED),
    "quotas": _table("QUOTA", _STORED),
    "settings_profiles": _table("SETTINGS PROFILE", _STORED),
    "workloads": _table("WORKLOAD", "name String; parent String; create_query String"),
    "resources": _table("RESOURCE", "name String; create_query String"),
    "named_collections": _table("NAMED COLLECTION", "name String; create_query String"),
    "grants": _table(
        "",
        f"{_GRANTEE}; access_type String; access_object String; database Nullable(String); table Nullable(String); "
        "column Nullable(String); is_partial_revoke UInt8; grant_option UInt8; is_wildcard UInt8",
        _grants,
    ),
    "role_grants": _table(
        "",
        f"{_GRANTEE}; granted_role_name String; granted_role_is_default UInt8; with_admin_option UInt8",
        _role_grants,
    ),
}
