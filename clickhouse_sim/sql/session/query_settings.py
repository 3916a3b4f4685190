"""Validate query settings, and choose those that the SQL engine applies and those that become `InsertOptions`.

The engine knows every name and type. A setting of SELECT or of a format takes effect there. A setting of storage or
replication is either modelled, cannot affect results, or is refused: by every statement (`_NOT_MODELLED`), or by
those that it would affect (`setting_rules.py`).
"""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from dataclasses import dataclass, fields
from enum import StrEnum
from functools import cache, lru_cache
from typing import Any

from clickhouse_sim.formats.settings import BLOCK_DEFAULTS
from replica.api.commands import InsertOptions
from replica.api.errors import AccessDenied, BadArguments, ClickHouseError, NotImplementedInModel, UnknownSetting
from replica.cluster.distributed.settings import SendSettings
from replica.definition.expression.settings import is_function_setting
from replica.definition.sql_engine.configuration import FILE_SETTINGS
from replica.definition.sql_engine.engine import ENGINE, connect
from replica.protocol.quoting import abbreviated, did_you_mean
from replica.replication.quorum.size import quorum_size

_NOT_MODELLED = frozenset(
    """
    additional_table_filters allow_settings_after_format_in_insert apply_mutations_on_fly apply_patch_parts
    ast_fuzzer_runs cloud_mode dialect discard_query_data enforce_strict_identifier_format framing_output_format
    http_allow_database_as_path http_allow_filters_as_path http_allow_filters_as_unrecognized_url_parameters
    http_allow_table_as_file http_response_headers implicit_table_at_top_level implicit_transaction
    check_referential_table_dependencies run_query_in_background skip_redundant_aliases_in_udf
    additional_result_filter select order sort filter page database format input_format output_format compression
    """.split()  # noqa: SIM905
)
"""Only the default value is accepted. The last line would change a statement after it has been checked."""

_FREE_TEXT = ("insert_deduplication_token", "log_comment")
_WITHHELD = (
    *("log_comment", "readonly", "allow_ddl", "use_query_cache", "send_logs_level", "workload"),
    *("ignore_drop_queries_probability", "max_temporary_tables", "max_temporary_table_memory_usage"),
)
"""Enforced or refused elsewhere, or without effect on results. In the engine they would disturb our statements."""

_NOT_FOR_VIEWS = re.compile(r"^(input_|output_)?format_|threads|^sql_compatible_division")  # the last is for parsing

# Settings with two names.
_SAME = {
    "async_insert_busy_timeout_ms": "async_insert_busy_timeout_max_ms",
    "insert_distributed_sync": "distributed_foreground_insert",
    "insert_distributed_timeout": "distributed_background_insert_timeout",
}

INSERT_SETTINGS: Mapping[str, type] = {
    field.name: int if field.default is None else type(field.default)
    for field in fields(InsertOptions)
    if field.name
    not in ("row_source", "view_settings", "distributed_depth", "statement_id", "query_id", "is_token_in_text")
}
_OF_DISTRIBUTED = [
    each.name for each in fields(SendSettings) if not re.search("insert_block|materialized", each.name)
]
"""What `chsim insert` accepts besides. It reads the blocks and columns itself."""

_MOST_DIGITS = 18
_DOUBLE = re.compile(r"-?[0-9]{1,9}(\.[0-9]{1,9})?", re.ASCII)
_BOOLEANS = {"1": True, "true": True, "0": False, "false": False}


@dataclass(frozen=True, slots=True)
class _Setting:
    name: str  # for an alias, the name that it stands for
    default: str
    type: str
    is_obsolete: int


def canonical_name(name: str) -> str:
    """Resolve an alias. Raises UnknownSetting."""
    if name not in _known():
        raise UnknownSetting(f"Unknown setting {abbreviated(name)}.{did_you_mean(name, _known())}")
    return _known()[name].name


def setting_type(name: str) -> str:
    """Return the type of a setting, such as `UInt64`, or an empty string if the setting is unknown."""
    return _known()[name].type if name in _known() else ""


def default_of(name: str) -> str:
    return _known()[name].default


def checked_settings(settings: Mapping[str, str]) -> dict[str, str]:
    """Return the settings with canonical names and values.

    Raises UnknownSetting, AccessDenied, NotImplementedInModel, and the engine's error for an invalid value.
    """
    return dict((name, value) if name in _FREE_TEXT else _checked(name, value) for name, value in settings.items())


@lru_cache(maxsize=1024)
def _checked(given: str, value: str) -> tuple[str, str]:
    name = canonical_name(given)
    if name in FILE_SETTINGS:
        raise AccessDenied(f"Setting {name} is not allowed: SQL cannot use files or the network")
    if name in _NOT_MODELLED:
        require_default(name, value)
        return name, _known()[name].default
    if _known()[name].type == "Bool" and value in ("0", "1") and not _known()[name].is_obsolete:
        return name, value  # saves a round trip
    try:
        with connect() as connection:
            connection.set({name: value})
    except ClickHouseError as error:
        raise type(error)(f"Invalid value {abbreviated(value)!r} for setting {given}: {error.message}") from None
    return name, value


def require_default(name: str, value: str, where: str = "") -> None:
    """Raise NotImplementedInModel unless the setting has its default value."""
    default = default_of(name)
    if {"false": "0", "true": "1", "0.0": "0"}.get(value.lower(), value.lower()) != default.lower():
        raise NotImplementedInModel(f"Setting {name} is not supported{where}: leave it at its default, {default!r}")


def engine_settings(settings: Mapping[str, str]) -> dict[str, str]:
    """Return the checked settings that the engine may apply. A client can lower the limits but not raise them.

    `compatibility` stands for the hundreds of defaults that it implies, except those that we read from the result.
    """
    implied = release_defaults(settings.get("compatibility", ""))
    limits = {"max_execution_time": ENGINE.limits.seconds, "max_memory_usage": ENGINE.limits.memory_bytes}
    return {
        name: value
        for name, value in settings.items()
        if name not in _WITHHELD
        and name not in _NOT_MODELLED
        and (name not in limits or 0 < amount(value) <= limits[name])
        and (implied.get(name) != value or name == "compatibility" or name in BLOCK_DEFAULTS)
    }


def select_settings(settings: Mapping[str, str]) -> dict[str, str]:
    """As `engine_settings`, without those that no SELECT reads. Usually none is left, which saves a round trip."""
    return {
        name: value
        for name, value in engine_settings(settings).items()
        if name not in INSERT_SETTINGS and "http" not in name
    }


def view_settings(settings: Mapping[str, str]) -> tuple[tuple[str, str], ...]:
    """Return the settings of an INSERT that its materialized views, defaults and constraints inherit.

    Threads are left out, so that a retry gives a view's rows in the same order.
    """
    inherited = select_settings(settings).items()
    return tuple(
        sorted(each for each in inherited if is_function_setting(each[0]) or not _NOT_FOR_VIEWS.search(each[0]))
    )


def amount(value: str) -> float:
    """Return a number that may have a size suffix such as `G` or `Mi`; 0 if it is neither."""
    number = value.rstrip("kKMGTi")
    suffix = value[len(number) :].upper()
    try:
        return float(number) * float((1024 if "I" in suffix else 1000) ** " KMGT".index(suffix[:1]))
    except ValueError:
        return 0


@lru_cache(maxsize=16)
def release_defaults(version: str) -> Mapping[str, str]:
    """Return the defaults that differ in a release, and `compatibility`, which selects them in the engine.

    The engine derives them from `system.settings_changes` (Settings.cpp, `applyCompatibilitySetting`). An empty
    version means the current release.
    """
    if not version:
        return {}
    sql = "SELECT name, value FROM system.settings WHERE changed AND value != default AND alias_for = ''"
    with connect() as connection:
        current = connection.query(sql, "JSONCompactEachRow").data.splitlines()
        connection.set({"compatibility": version})
        earlier = connection.query(sql, "JSONCompactEachRow").data.splitlines()
    return dict(map(json.loads, sorted(set(earlier) - set(current))))


@cache
def _known() -> dict[str, _Setting]:
    with connect() as connection:
        listed = connection.query(
            "SELECT name, alias_for, default, type, is_obsolete FROM system.settings", "JSONCompactColumns"
        )
    columns = json.loads(listed.data)
    return {name: _Setting(alias or name, *rest) for name, alias, *rest in zip(*columns, strict=True)}


def insert_options(settings: Mapping[str, str]) -> InsertOptions:
    """Return the options that the SETTINGS of an INSERT ask for.

    Raises UnknownSetting, which names the nearest one, and BadArguments for a value that does not fit.
    """
    return _insert_options(tuple(settings.items()))


@lru_cache(maxsize=64)
def _insert_options(given: tuple[tuple[str, str], ...]) -> InsertOptions:
    settings = {_SAME.get(name, name): value for name, value in given}
    of_distributed = tuple((name, settings.pop(name)) for name in sorted(_OF_DISTRIBUTED) if name in settings)
    kinds = INSERT_SETTINGS
    for name in settings:
        if name not in kinds:
            known = [*kinds, *_OF_DISTRIBUTED]
            raise UnknownSetting(
                f"unknown INSERT setting {name}.{did_you_mean(name, known)} Supported settings: {', '.join(known)}."
            )
    values: dict[str, Any] = {name: _typed(name, value, kinds[name]) for name, value in settings.items()}
    options = InsertOptions(**values, view_settings=of_distributed)
    SendSettings.of(options)
    quorum_size(options.insert_quorum)
    return options


def _typed(name: str, value: str, kind: type) -> str | bool | int | float:
    if kind is bool:
        if value.lower() not in _BOOLEANS:
            raise BadArguments(f"setting {name} must be 0 or 1, not {value!r}")
        return _BOOLEANS[value.lower()]
    if kind is int:
        if not value.isdecimal():
            raise BadArguments(f"setting {name} must be a whole number, not {value!r}")
        if len(value) > _MOST_DIGITS:
            raise BadArguments(f"setting {name} must be a number of at most {_MOST_DIGITS} digits, not {value}")
        return int(value)
    if kind is float:
        if not _DOUBLE.fullmatch(value):
            raise BadArguments(f"setting {name} must be a number like 0.2, not {value!r}")
        return float(value)
    if issubclass(kind, StrEnum):
        if value not in list(kind):
            raise BadArguments(f"setting {name} must be one of {', '.join(kind)}, not {value!r}")
        return kind(value)
    return value
