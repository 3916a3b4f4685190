"""The arguments and settings of ENGINE = Replicated (DatabaseReplicated.cpp, DatabaseReplicatedSettings.cpp)."""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass, fields
from typing import Any

from replica.api.commands import CreateDatabase, CreateDeclaredDatabase, CreateReplicatedDatabase
from replica.api.errors import BadArguments, NotImplementedInModel, UnknownSetting
from replica.cluster.database.znodes import DatabaseZnodes
from replica.definition.metadata.clauses import settings_text
from replica.protocol.macros import expanded
from replica.protocol.quoting import abbreviated, string_literal
from replica.protocol.znodes import checked_replica_name, checked_table_path

_NOT_MODELLED = (
    *("collection_name", "allow_skipping_old_temporary_tables_ddls_of_refreshable_materialized_views"),
    *("default_replica_path", "default_replica_shard_name", "default_replica_name", "internal_replication"),
)


@dataclass(frozen=True, slots=True)
class DatabaseSettings:
    max_broken_tables_ratio: float = 1.0
    max_replication_lag_to_enqueue: int = 50
    wait_entry_commited_timeout_sec: int = 3600
    check_consistency: int = 1
    max_retries_before_automatic_recovery: int = 10
    logs_to_keep: int = 1000

    @classmethod
    def from_text(cls, settings: Mapping[str, str]) -> DatabaseSettings:
        """Raises UnknownSetting, NotImplementedInModel and BadArguments."""
        types: dict[str, Any] = {setting.name: type(setting.default) for setting in fields(cls)}
        values = {}
        for name, given in settings.items():
            if name in _NOT_MODELLED:
                raise NotImplementedInModel(f"The database setting {name} is not supported: remove it")
            if name not in types:
                raise UnknownSetting(f"Unknown setting {abbreviated(name)}: the engine has {', '.join(types)}")
            text = {"true": "1", "false": "0"}.get(given.lower(), given)
            if not re.fullmatch(r"[0-9]{1,18}(\.[0-9]*)?" if types[name] is float else "[0-9]{1,18}", text):
                raise BadArguments(f"Setting {name} needs a number that is not negative, not {abbreviated(given)}")
            values[name] = types[name](text)
        if values.get("logs_to_keep") == 0:
            raise BadArguments("Setting logs_to_keep must be greater than 0")
        return cls(**values)


def database_znodes(database: CreateReplicatedDatabase, macros: Mapping[str, str]) -> DatabaseZnodes:
    """Expand and check the engine's arguments. Raises BadArguments and NoElementsInConfig."""
    values = {**macros, "database": database.database}
    path = expanded(database.zookeeper_path, {**values, "uuid": database.uuid})
    shard, replica = expanded(database.shard_name, values), expanded(database.replica_name, values)
    if not (path and shard and replica):
        raise BadArguments("ZooKeeper path, shard and replica names must be non-empty")
    for character in "/|":
        if character in shard + replica:
            raise BadArguments(f"Shard and replica names should not contain '{character}'")
    return DatabaseZnodes(database_path(path), checked_replica_name(f"{shard}|{replica}"))


def database_path(path: str) -> str:
    """Return the path with a leading slash and without a trailing one. Raises ClickHouseError."""
    if re.match(r"[^/]+:/", path):
        raise NotImplementedInModel("Auxiliary ZooKeepers are not supported: remove the name from the path")
    return checked_table_path("/" + path.removeprefix("/").removesuffix("/"), "database")


def database_engine(database: CreateDatabase) -> str:
    """Return the engine with its arguments and settings."""
    if isinstance(database, CreateDeclaredDatabase):
        return database.clauses
    if not isinstance(database, CreateReplicatedDatabase):
        return "Atomic"
    arguments = map(string_literal, (database.zookeeper_path, database.shard_name, database.replica_name))
    settings = f" SETTINGS {settings_text(database.settings)}" if database.settings else ""
    return f"Replicated({', '.join(arguments)}){settings}"
