"""Typed keyword arguments of `DedupeGateway`."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import TypedDict

from clickhouse_sim.ingest.gateway.ledger import DedupeIdentityLedger


class FileOptions(TypedDict, total=False):
    """The options available in a configuration file."""

    preset: str
    sliding_window_seconds: float
    max_sliding_window_seconds: float
    auto_cleanup: bool
    auto_cleanup_interval_seconds: float
    durable_identity_ledger_path: str | Path
    max_durable_identities: int


class Options(FileOptions, total=False):
    """All options, including those that only code can pass."""

    now_provider: Callable[[], float]
    identity_ledger: DedupeIdentityLedger
