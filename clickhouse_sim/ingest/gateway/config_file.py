"""Gateways from a JSON file."""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, TypedDict, Unpack, cast

from clickhouse_sim.formats.text import UndecodableText, text_of
from clickhouse_sim.ingest.gateway.errors import DedupeConfigError
from clickhouse_sim.ingest.gateway.gateway import DedupeGateway
from clickhouse_sim.ingest.gateway.ledger import DedupeIdentityLedger
from clickhouse_sim.ingest.gateway.windows import chosen_windows, is_duration
from clickhouse_sim.ingest.json_reasons import why_no_json

_WINDOWS = ("sliding_window_seconds", "max_sliding_window_seconds")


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
    """All keyword arguments of `DedupeGateway`, including those that only code can pass."""

    now_provider: Callable[[], float]
    identity_ledger: DedupeIdentityLedger


def _is_positive_integer(value: object) -> bool:
    return isinstance(value, int) and not isinstance(value, bool) and value > 0


_FIELDS: Mapping[str, tuple[str, str, Callable[[object], bool]]] = {
    "preset": ("preset", "a string", lambda value: isinstance(value, str)),
    "slidingWindowSeconds": (_WINDOWS[0], "a positive, finite number", is_duration),
    "maxSlidingWindowSeconds": (_WINDOWS[1], "a positive, finite number", is_duration),
    "autoCleanup": ("auto_cleanup", "true or false", lambda value: isinstance(value, bool)),
    "autoCleanupIntervalSeconds": ("auto_cleanup_interval_seconds", "a positive, finite number", is_duration),
    "durableIdentityLedgerPath": (
        "durable_identity_ledger_path",
        "a non-empty string",
        lambda value: isinstance(value, str) and value != "",
    ),
    "maxDurableIdentities": ("max_durable_identities", "a positive integer", _is_positive_integer),
}
"""For each field: its option name, a description of valid values, and a validator."""


def load_dedupe_gateway_config_file(path: str | Path) -> FileOptions:
    """Read and validate a configuration file without creating a gateway.

    A ledger path is relative to the file's directory. Raises DedupeConfigError with the file and field name.
    """
    try:
        text = text_of(Path(path).read_bytes())
        content = json.loads(text, object_pairs_hook=_once)
        options = _options(content)
    except OSError as problem:
        raise DedupeConfigError(f"Cannot read {path}: {problem.strerror}.") from None
    except UndecodableText as problem:
        raise DedupeConfigError(f"{path}: {problem.message}.") from None
    except DedupeConfigError as problem:
        raise DedupeConfigError(f"{path}: {problem}") from None
    except (ValueError, RecursionError) as problem:
        raise DedupeConfigError(f"{path} is not valid JSON: {why_no_json(problem)}.") from None
    if (ledger := options.get("durable_identity_ledger_path")) is not None:
        options["durable_identity_ledger_path"] = Path(path).absolute().parent / ledger
    return options


def create_dedupe_gateway_from_config_file(path: str | Path, **overrides: Unpack[Options]) -> DedupeGateway:
    """Create a gateway from a file and overrides. Raises as the loader and `DedupeGateway` do.

    A preset replaces the file's windows, windows replace its preset, and `identity_ledger` replaces its ledger.
    Overrides that are None are ignored.
    """
    options = cast(Options, load_dedupe_gateway_config_file(path))
    overrides = cast(Options, {name: value for name, value in overrides.items() if value is not None})
    if "preset" in overrides:
        for window in _WINDOWS:
            options.pop(window, None)  # type: ignore[misc]
    if any(window in overrides for window in _WINDOWS):
        options.pop("preset", None)
    if "identity_ledger" in overrides:
        options.pop("durable_identity_ledger_path", None)
        options.pop("max_durable_identities", None)
    options.update(overrides)
    return DedupeGateway(**options)


def _once(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    names = [name for name, _ in pairs]
    for name in names:
        if names.count(name) > 1:
            raise DedupeConfigError(f'the field "{name}" appears twice.')
    return dict(pairs)


def _options(content: object) -> FileOptions:
    if not isinstance(content, dict):
        raise DedupeConfigError("it must contain one JSON object.")
    options: dict[str, Any] = {}
    for field, value in content.items():
        if field not in _FIELDS:
            raise DedupeConfigError(f'unknown field "{field}"; valid fields are {", ".join(_FIELDS)}.')
        option, kind, fits = _FIELDS[field]
        if not fits(value):
            raise DedupeConfigError(f'the field "{field}" must be {kind}.')
        options[option] = value
    preset, *windows = (options.get(name) for name in ("preset", *_WINDOWS))
    if preset is not None and windows != [None, None]:
        raise DedupeConfigError(
            'choose either "preset", or "slidingWindowSeconds" and "maxSlidingWindowSeconds", but not both.'
        )
    if preset is None and None in windows:
        raise DedupeConfigError('choose "preset", or both "slidingWindowSeconds" and "maxSlidingWindowSeconds".')
    chosen_windows(preset, *windows)
    if ("durable_identity_ledger_path" in options) != ("max_durable_identities" in options):
        raise DedupeConfigError('"durableIdentityLedgerPath" and "maxDurableIdentities" must be set together.')
    return cast(FileOptions, options)
