"""Encode and decode the JSON requests and responses described in openapi.json."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from dataclasses import asdict
from typing import Any, NoReturn

from clickhouse_sim.ingest.json_reasons import why_no_json
from clickhouse_sim.ingest.partition_log.defaults import (
    DEFAULT_GROUP,
    DEFAULT_LEASE_SECONDS,
    DEFAULT_PARTITION,
    DEFAULT_WINDOW_SECONDS,
)
from clickhouse_sim.ingest.partition_log.errors import BadRequest, BrokerRefused, PartitionLogError
from clickhouse_sim.ingest.partition_log.log import LogStats
from clickhouse_sim.ingest.partition_log.messages import (
    AckItem,
    AckStatus,
    Delivery,
    Popped,
    PushItem,
    PushStatus,
    QueueOptions,
    Receipt,
)
from clickhouse_sim.ingest.partition_log.validation import check_fields, kept_float

Json = Any
"""What json.loads gives."""

_PUSH = ("queue", "partition", "transactionId", "payload")
_ACK = ("queue", "partition", "transactionId", "group")
_POP = ("queue", "partition", "group", "batch", "leaseSeconds")
_OPTIONS = ("dedupWindowSeconds", "retentionSeconds")


def _refuse_constant(name: str) -> NoReturn:
    raise ValueError(f"{name} is not JSON")


def loaded(body: bytes) -> dict[str, Json]:
    """The JSON object of a request. Raises BadRequest for anything else."""
    try:
        document = json.loads(body, parse_constant=_refuse_constant, parse_float=kept_float)
    except BadRequest:
        raise
    except (ValueError, RecursionError) as problem:
        raise BadRequest(f"The body is not valid JSON: {why_no_json(problem)}.") from None
    if not isinstance(document, dict):
        raise BadRequest("The body must be a JSON object.")
    return document


# --- requests -----------------------------------------------------------------------------------------------------


def push_items(document: Mapping[str, Json]) -> list[PushItem]:
    """`{"items": [...]}`. Raises BadRequest."""
    check_fields("A push", document, ("items",))
    return _push_items(document.get("items"))


def ack_items(document: Mapping[str, Json]) -> list[AckItem]:
    """Parse the body of an ack request. Raises BadRequest."""
    check_fields("An ack", document, ("items",))
    return _ack_items(document.get("items"))


def transaction_items(document: Mapping[str, Json]) -> tuple[list[PushItem], list[AckItem]]:
    """`{"push": [...], "ack": [...]}`, either of which may be left out."""
    check_fields("A transaction", document, ("push", "ack"))
    return _push_items(document.get("push", [])), _ack_items(document.get("ack", []))


def pop_options(document: Mapping[str, Json]) -> tuple[str, str | None, str, int, int]:
    """Queue, partition or None, group, batch, seconds of the lease; the log checks them."""
    check_fields("A pop", document, _POP)
    return (
        _needed(document, "queue", "a pop"),
        document.get("partition"),
        document.get("group", DEFAULT_GROUP),
        document.get("batch", 1),
        document.get("leaseSeconds", DEFAULT_LEASE_SECONDS),
    )


def queue_options(document: Mapping[str, Json]) -> tuple[str, QueueOptions]:
    """`{"queue": name, "options": {...}}`: an option that is left out has its default."""
    check_fields("A configuration", document, ("queue", "options"))
    options = document.get("options", {})
    if not isinstance(options, dict):
        raise BadRequest("options must be an object.")
    check_fields("options", options, _OPTIONS)
    window = options.get("dedupWindowSeconds", DEFAULT_WINDOW_SECONDS)
    return _needed(document, "queue", "a configuration"), QueueOptions(window, options.get("retentionSeconds", 0))


def _push_items(items: Json) -> list[PushItem]:
    return [
        PushItem(
            _needed(each, "queue", f"items[{place}]"),
            _needed(each, "transactionId", f"items[{place}]"),
            each.get("payload"),
            each.get("partition", DEFAULT_PARTITION),
        )
        for place, each in enumerate(_objects(items, _PUSH))
    ]


def _ack_items(items: Json) -> list[AckItem]:
    return [
        AckItem(
            _needed(each, "queue", f"items[{place}]"),
            _needed(each, "transactionId", f"items[{place}]"),
            each.get("partition", DEFAULT_PARTITION),
            each.get("group", DEFAULT_GROUP),
        )
        for place, each in enumerate(_objects(items, _ACK))
    ]


def _objects(items: Json, fields: Sequence[str]) -> list[dict[str, Json]]:
    if not isinstance(items, list):
        raise BadRequest("items must be a list of objects.")
    for place, each in enumerate(items):
        if not isinstance(each, dict):
            raise BadRequest(f"items[{place}] must be an object.")
        check_fields(f"items[{place}]", each, fields)
    return items


def _needed(document: Mapping[str, Json], field: str, where: str) -> Any:
    if field not in document:
        raise BadRequest(f"{where} lacks {field}.")
    return document[field]


# --- answers ------------------------------------------------------------------------------------------------------


def receipts_json(items: Sequence[PushItem], receipts: Sequence[Receipt]) -> list[dict[str, Json]]:
    """Return one object per item, in request order."""
    return [
        {
            "status": receipt.status,
            "messageId": receipt.message_id,
            "offset": receipt.offset,
            "queue": item.queue,
            "partition": item.partition,
            "transactionId": item.transaction_id,
        }
        for item, receipt in zip(items, receipts, strict=True)
    ]


def popped_json(popped: Popped) -> dict[str, Json]:
    messages = [
        {
            "messageId": each.message_id,
            "transactionId": each.transaction_id,
            "payload": each.payload,
            "offset": each.offset,
        }
        for each in popped.deliveries
    ]
    return {"partition": popped.partition, "messages": messages}


def acks_json(items: Sequence[AckItem], statuses: Sequence[AckStatus]) -> list[dict[str, Json]]:
    return [
        {
            "status": status,
            "queue": item.queue,
            "partition": item.partition,
            "transactionId": item.transaction_id,
            "group": item.group,
        }
        for item, status in zip(items, statuses, strict=True)
    ]


def stats_json(stats: LogStats, flushes: int) -> dict[str, Json]:
    cache = None if stats.cache is None else {_camel(key): value for key, value in asdict(stats.cache).items()}
    return {
        **{_camel(key): value for key, value in asdict(stats.storage).items()},
        "flushes": flushes,
        "cache": cache,
    }


def error_json(problem: PartitionLogError) -> dict[str, Json]:
    return {"code": problem.code, "error": str(problem)}


def _camel(name: str) -> str:
    first, *rest = name.split("_")
    return first + "".join(word.title() for word in rest)


# --- the client's side --------------------------------------------------------------------------------------------


def push_json(items: Sequence[PushItem]) -> list[dict[str, Json]]:
    return [
        {
            "queue": item.queue,
            "partition": item.partition,
            "transactionId": item.transaction_id,
            "payload": item.payload,
        }
        for item in items
    ]


def body_of(document: Json) -> bytes:
    """Encode a request. Raises BadRequest if a payload is not JSON."""
    try:
        return json.dumps(document, allow_nan=False).encode()
    except (TypeError, ValueError, RecursionError) as problem:
        raise BadRequest(f"payload cannot be encoded as JSON: {problem}.") from None


def push_size(item: PushItem) -> int:
    """The bytes that an item takes of the body of a request. Raises as `body_of`."""
    return len(body_of(push_json([item]))) - len("[]") + len(", ")


def ack_json(items: Sequence[AckItem]) -> list[dict[str, Json]]:
    return [
        {
            "queue": item.queue,
            "partition": item.partition,
            "transactionId": item.transaction_id,
            "group": item.group,
        }
        for item in items
    ]


def receipts_of(document: Json) -> list[Receipt]:
    return [Receipt(PushStatus(each["status"]), each["messageId"], each["offset"]) for each in document]


def popped_of(document: Json) -> Popped:
    deliveries = tuple(
        Delivery(each["messageId"], each["transactionId"], each["payload"], each["offset"])
        for each in document["messages"]
    )
    return Popped(document["partition"], deliveries)


def acks_of(document: Json) -> list[AckStatus]:
    return [AckStatus(each["status"]) for each in document]


def refusal_of(status: int, body: bytes) -> BrokerRefused:
    """Convert an error response to an exception."""
    try:
        document = json.loads(body)
        return BrokerRefused(str(document["error"]), str(document["code"]), status)
    except (ValueError, KeyError, TypeError):
        return BrokerRefused(f"Unexpected response (HTTP {status}). Check the broker URL.", "ERR_HTTP", status)
