"""The arguments and settings of a Distributed table (StorageDistributed.cpp, DistributedSettings.cpp)."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, fields
from functools import lru_cache
from typing import Any

from replica.api.errors import ArgumentOutOfBound, BadArguments, UnknownSetting
from replica.definition.sql_engine.syntax import children, parse, settings_of, string_of, to_sql
from replica.protocol.quoting import abbreviated, did_you_mean

_WORDS = {"true": 1, "false": 0}
_UNITS = {f"{unit}{i}": (1024 if i else 1000) ** n for n, unit in enumerate("KMGT", start=1) for i in ("I", "")}


@dataclass(frozen=True, slots=True)
class DistributedSettings:
    """The SETTINGS clause. `max_delay_to_insert` is in seconds."""

    fsync_after_insert: bool = False
    fsync_directories: bool = False
    skip_unavailable_shards: bool = False
    skip_unavailable_shards_mode: str = "unavailable_or_table_missing"
    bytes_to_throw_insert: int = 0
    bytes_to_delay_insert: int = 0
    max_delay_to_insert: int = 60
    background_insert_batch: bool = False
    background_insert_split_batch_on_failure: bool = False
    background_insert_sleep_time_ms: int = 100
    background_insert_max_sleep_time_ms: int = 30_000
    flush_on_detach: bool = True


_ALIASES = {
    "monitor_batch_inserts": "background_insert_batch",
    "monitor_split_batch_on_failure": "background_insert_split_batch_on_failure",
    "monitor_sleep_time_ms": "background_insert_sleep_time_ms",
    "monitor_max_sleep_time_ms": "background_insert_max_sleep_time_ms",
}


@dataclass(frozen=True, slots=True)
class DistributedEngine:
    """`cluster` may contain macros. `sharding_key` is an expression, or empty."""

    cluster: str
    sharding_key: str
    settings: DistributedSettings


@lru_cache(maxsize=256)
def distributed_engine(engine_full: str) -> DistributedEngine:
    """Parse `CreateDistributed.engine_full` in the SQL engine. Unknown settings are ignored, as they once were."""
    storage = parse(f"CREATE TABLE t ENGINE = {engine_full}")["storage"]
    cluster, _, _, *rest = children(storage["engine"], "arguments")
    given = {_ALIASES.get(name, name): text for name, text in settings_of(storage.get("settings")).items()}
    settings = DistributedSettings(**typed_settings(DistributedSettings, given))
    return DistributedEngine(string_of(cluster) or "", to_sql(rest[0]) if rest else "", settings)


def check_settings(given: Mapping[str, str]) -> None:
    """Check the settings of a new table. Raises UnknownSetting, BadArguments and ArgumentOutOfBound."""
    known = [each.name for each in fields(DistributedSettings)]
    given = {_ALIASES.get(name, name): text for name, text in given.items()}
    for name in given:
        if name not in known:
            raise UnknownSetting(f"Unknown setting {name} for storage Distributed.{did_you_mean(name, known)}")
    settings = DistributedSettings(**typed_settings(DistributedSettings, given))
    if settings.max_delay_to_insert < 1:
        raise ArgumentOutOfBound("max_delay_to_insert must be at least 1")
    if 0 < settings.bytes_to_throw_insert <= settings.bytes_to_delay_insert:
        raise ArgumentOutOfBound("bytes_to_throw_insert must be greater than bytes_to_delay_insert")


def typed_settings(kind: Any, given: Mapping[str, str]) -> dict[str, Any]:
    """Return those of the settings that are fields of a dataclass, with their types. Raises BadArguments."""
    kinds: dict[str, Any] = {each.name: type(each.default) for each in fields(kind)}
    return {
        name: text if kinds[name] is str else kinds[name](_number(name, text))
        for name, text in given.items()
        if name in kinds
    }


def _number(name: str, text: str) -> float:
    digits = text.rstrip("kKMGTi")
    whole, _, fraction = digits.partition(".")
    unit: int = _UNITS.get(text[len(digits) :].upper(), digits == text)
    if text.lower() in _WORDS:
        return _WORDS[text.lower()]
    if not (unit and (whole + fraction).isascii() and (whole + fraction).isdecimal() and len(digits) <= 20):
        raise BadArguments(f"Setting {name} must be a number that is not negative, not {abbreviated(text)!r}")
    return (float(digits) if fraction else int(whole)) * unit
