"""The settings of a broker, which are environment variables."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from clickhouse_sim.ingest.partition_log.errors import BadSetting

CACHE = "QUEEN_DEDUP_CACHE"
CACHE_MB = "QUEEN_DEDUP_CACHE_MB"
DEFAULT_CACHE_MB = 512
_SWITCH = {"0": False, "1": True}
_LARGEST_MB = 1 << 20


@dataclass(frozen=True, slots=True)
class BrokerSettings:
    """Whether the deduplication cache is enabled, and its maximum size. The cache never changes a result."""

    cache: bool = True
    cache_bytes: int = DEFAULT_CACHE_MB << 20


def settings_from(environment: Mapping[str, str]) -> BrokerSettings:
    """Read the settings from environment variables. Raises BadSetting with the variable's name."""
    switch = environment.get(CACHE, "1")
    if switch not in _SWITCH:
        raise BadSetting(f"{CACHE} must be 0 or 1, not {switch!r}.")
    megabytes = environment.get(CACHE_MB, str(DEFAULT_CACHE_MB))
    if not (megabytes.isascii() and megabytes.isdecimal() and 1 <= int(megabytes[:9]) <= _LARGEST_MB):
        raise BadSetting(f"{CACHE_MB} must be a number of megabytes from 1 to {_LARGEST_MB:,}, not {megabytes!r}.")
    return BrokerSettings(_SWITCH[switch], int(megabytes) << 20)
