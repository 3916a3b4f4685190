"""Request validation. Each error names the field and its allowed values."""

from __future__ import annotations

import json
import math
from collections.abc import Iterable, Sequence
from decimal import Decimal

from clickhouse_sim.ingest.partition_log.errors import BadRequest, BadSetting
from clickhouse_sim.ingest.partition_log.messages import AckItem, PushItem, QueueOptions

LONGEST_NAME = 255
LONGEST_TRANSACTION_ID = 65_535
"""Bytes of UTF-8, as in Queen."""
DEEPEST_PAYLOAD = 500
"""Maximum nesting, safely below Python's recursion limit."""
LARGEST_BATCH = 10_000
LARGEST_BODY = 64 << 20
"""Bytes of one request."""
LONGEST_SECONDS = 10 * 366 * 24 * 3600


def check_items(items: Sequence[PushItem | AckItem]) -> None:
    """Raises BadRequest unless all of them can be stored, or acknowledged."""
    check_count("items", len(items))
    for place, item in enumerate(items):
        check_name(f"items[{place}].queue", item.queue)
        check_name(f"items[{place}].partition", item.partition)
        check_transaction_id(f"items[{place}].transactionId", item.transaction_id)
        if isinstance(item, AckItem):
            check_name(f"items[{place}].group", item.group)


def check_options(options: QueueOptions) -> None:
    """Raise BadRequest for an invalid duration."""
    check_number("dedupWindowSeconds", options.dedup_window_seconds, range(LONGEST_SECONDS + 1))
    check_number("retentionSeconds", options.retention_seconds, range(LONGEST_SECONDS + 1))


def check_count(field: str, count: int) -> None:
    if count > LARGEST_BATCH:
        raise BadRequest(f"{field} has {count:,} entries; send at most {LARGEST_BATCH:,} at once.")


def check_name(field: str, name: object) -> None:
    """A queue, a partition or a consumer group: printable text."""
    if not isinstance(name, str) or not name:
        raise BadRequest(f"{field} must be a non-empty string, not {_shown(name)}.")
    if not name.isprintable():
        raise BadRequest(f"{field} must be printable, without control characters: {_shown(name)}.")
    if len(name) > LONGEST_NAME:
        raise BadRequest(f"{field} has {len(name):,} characters; at most {LONGEST_NAME} are allowed.")


def check_transaction_id(field: str, transaction_id: object) -> None:
    if not isinstance(transaction_id, str) or not transaction_id:
        raise BadRequest(f"{field} must be a non-empty string, not {_shown(transaction_id)}.")
    if (size := len(transaction_id.encode("utf-8", "surrogatepass"))) > LONGEST_TRANSACTION_ID:
        raise BadRequest(f"{field} has {size:,} bytes; at most {LONGEST_TRANSACTION_ID:,} are allowed.")


def check_payload(field: str, payload: object) -> int:
    """Return the payload's size as JSON. Raises BadRequest if it is not JSON or is nested too deeply."""
    try:
        text = json.dumps(payload, allow_nan=False)
    except (TypeError, ValueError, RecursionError) as problem:
        raise BadRequest(f"{field} cannot be encoded as JSON: {problem}") from None
    if text.count("[") + text.count("{") > DEEPEST_PAYLOAD and _is_deeper(payload, DEEPEST_PAYLOAD):
        raise BadRequest(f"{field} is nested more than {DEEPEST_PAYLOAD} deep.")
    return len(text)


def kept_float(text: str) -> float:
    """Parse a fractional JSON number. Raises BadRequest if it would lose precision."""
    number = float(text)
    digits = text.lower().partition("e")[0].replace(".", "").strip("-0")
    spellings = map(Decimal, (repr(number), f"{number:.{len(digits)}g}"))
    if digits and math.isfinite(number) and not (number and Decimal(text) in spellings):
        raise BadRequest(f"The number {text[:60]} would be stored as {number!r}: send it as a string.")
    return number


def _is_deeper(payload: object, levels: int) -> bool:
    level = [payload]
    for _ in range(levels):
        level = [inner for each in level for inner in _inside(each)]
    return any(isinstance(each, dict | list | tuple) for each in level)


def _inside(value: object) -> Iterable[object]:
    if isinstance(value, dict):
        return value.values()
    return value if isinstance(value, list | tuple) else ()


def check_number(field: str, number: object, allowed: range) -> None:
    if not isinstance(number, int) or isinstance(number, bool) or number not in allowed:
        raise BadRequest(
            f"{field} must be a whole number from {allowed[0]} to {allowed[-1]:,}, not {_shown(number)}."
        )


def check_duration(setting: str, seconds: float) -> None:
    """Raise BadSetting unless `seconds` is positive and at most ten years. This excludes NaN and infinity."""
    if not 0 < seconds <= LONGEST_SECONDS:
        raise BadSetting(f"{setting} must be more than 0 and at most {LONGEST_SECONDS:,} seconds, not {seconds!r}.")


def check_fields(where: str, given: Iterable[str], known: Sequence[str]) -> None:
    """Raise BadRequest for an unknown field, so that a misspelling is not silently ignored."""
    for field in given:
        if field not in known:
            raise BadRequest(f"{where} has no field {_shown(field)}; valid fields are {', '.join(known)}.")


def _shown(value: object) -> str:
    try:
        text = json.dumps(value)
    except (TypeError, ValueError, RecursionError):
        text = ascii(value)
    return text if len(text) <= 60 else f"{text[:57]}..."
