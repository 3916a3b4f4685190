"""Implement the `chsim broker` client commands."""

from __future__ import annotations

import json
from collections.abc import Iterator, Sequence
from itertools import chain
from pathlib import Path
from typing import Any, NamedTuple

from clickhouse_sim.cli.output.listing import Listing
from clickhouse_sim.cli.output.messages import narrate
from clickhouse_sim.cli.output.render import PrintRecord, Renderer
from clickhouse_sim.cli.output.values import shown
from clickhouse_sim.formats.lines import bounded_lines
from clickhouse_sim.formats.text import as_utf8
from clickhouse_sim.ingest.json_reasons import why_no_json
from clickhouse_sim.ingest.partition_log.client import BrokerClient
from clickhouse_sim.ingest.partition_log.messages import AckItem, AckStatus, PushItem, PushStatus, Receipt
from clickhouse_sim.ingest.partition_log.validation import (
    LARGEST_BODY,
    check_fields,
    check_items,
    check_payload,
    kept_float,
)
from clickhouse_sim.ingest.partition_log.wire import push_items, push_size
from clickhouse_sim.terminal.standard_streams import standard_input
from replica.api.errors import CannotParseText

_STDIN = Path("-")
_MESSAGES_AT_ONCE = 1000
_BYTES_AT_ONCE = 8 << 20
_LARGEST_MESSAGE = LARGEST_BODY - len('{"items": []}')
_FIELDS = ("transactionId", "payload", "partition")
_NOTHING_TO_POP = (
    "No messages available in {}: the group has read them all, another consumer has leased the partition, or"
    " the queue does not exist."
)


class _Message(NamedTuple):
    item: PushItem
    size: int  # in a request


def push(url: str, queue: str, partition: str, source: Path, renderer: Renderer) -> None:
    """Push a file's lines, then print the receipts in the file's order, also those from before a failure.

    Raises CannotParseText before anything is sent.
    """
    lines = bounded_lines(as_utf8(standard_input() if source == _STDIN else source.open("rb")))
    messages = [_message(queue, partition, line, number) for number, line in enumerate(lines, 1) if line.strip()]
    receipts: dict[int, Receipt] = {}
    with BrokerClient(url) as client, renderer.records() as print_record:
        try:
            for places in _batches(messages):
                receipts.update(zip(places, client.push([messages[place].item for place in places]), strict=True))
        finally:
            for place in sorted(receipts):
                _print_receipt(messages[place].item, receipts[place], print_record)


def _print_receipt(item: PushItem, receipt: Receipt, print_record: PrintRecord) -> None:
    values = {
        "status": receipt.status.value,
        "transactionId": item.transaction_id,
        "partition": item.partition,
        "offset": receipt.offset,
        "messageId": receipt.message_id,
    }
    of = " of" if receipt.status is PushStatus.DUPLICATE else ""
    where = f"{item.partition}/{receipt.offset}"
    print_record(values, f"{shown(item.transaction_id)}  {receipt.status}{of} {where}  {receipt.message_id}")


def pop(url: str, queue: str, partition: str | None, group: str, batch: int, lease: int, renderer: Renderer) -> None:
    """Show the messages."""
    with BrokerClient(url) as client:
        popped = client.pop(queue, partition, group=group, batch=batch, lease_seconds=lease)
    as_json = renderer.format in ("json", "jsonl")
    payloads = [
        each.payload if as_json else json.dumps(each.payload, ensure_ascii=False) for each in popped.deliveries
    ]
    rows = [
        [popped.partition, each.offset, each.transaction_id, payload, each.message_id]
        for each, payload in zip(popped.deliveries, payloads, strict=True)
    ]
    columns = ["partition", "offset", "transactionId", "payload", "messageId"]
    renderer.listing(Listing(columns, rows, spare=["messageId"], when_empty=_NOTHING_TO_POP.format(shown(queue))))


def ack(url: str, queue: str, partition: str, group: str, transaction_ids: Sequence[str], renderer: Renderer) -> bool:
    """Print each status and return whether all messages are acknowledged."""
    items = [AckItem(queue, id, partition, group) for id in transaction_ids]
    with BrokerClient(url) as client, renderer.records() as print_record:
        statuses = client.ack(items)
        for id, status in zip(transaction_ids, statuses, strict=True):
            print_record({"transactionId": id, "status": status.value}, f"{shown(id)}  {status.value}")
    if AckStatus.UNKNOWN in statuses:
        narrate(f"Some ids were not found in partition {shown(partition)} of {shown(queue)}. Check --partition.")
    if AckStatus.NOT_DELIVERED in statuses:
        narrate(f"Some messages were not delivered to group {shown(group)}. Run `chsim broker pop` first.")
    return all(status.is_done for status in statuses)


def configure(url: str, queue: str, dedup_window: int, retention: int, renderer: Renderer) -> None:
    """Replace the options and print the result."""
    with BrokerClient(url) as client:
        options = client.configure(queue, dedupWindowSeconds=dedup_window, retentionSeconds=retention)
    window, kept = options.dedup_window_seconds, options.retention_seconds
    values = {"queue": queue, "dedupWindowSeconds": window, "retentionSeconds": kept}
    deduplication = f"deduplicates for {window} s" if window else "does not deduplicate"
    renderer.record(values, f"{queue} {deduplication}, keeps messages {f'for {kept} s' if kept else 'forever'}.")


def stats(url: str, renderer: Renderer) -> None:
    """Print one row per counter. Cache counters have the prefix `cache.`."""
    with BrokerClient(url) as client:
        counts = client.stats()
    cache = counts.pop("cache") or {}
    rows: list[list[Any]] = [[name, count] for name, count in counts.items()]
    rows += [[f"cache.{name}", count] for name, count in cache.items()]
    renderer.listing(Listing(["count", "value"], rows))


def _message(queue: str, partition: str, line: bytes, number: int) -> _Message:
    """Parse a line. Raises CannotParseText."""
    try:
        document = json.loads(line.decode().removesuffix("\n"), parse_float=kept_float)
        if not isinstance(document, dict):
            raise ValueError("it is not a JSON object")
        check_fields("items[0]", document, _FIELDS)
        (item,) = push_items({"items": [{"queue": queue, "partition": partition, **document}]})
        check_items([item])
        check_payload("items[0].payload", item.payload)
        size = push_size(item)
    except (ValueError, RecursionError) as problem:
        why = why_no_json(problem).replace("items[0]", "it").replace("it.", "")
        raise CannotParseText(f"Line {number} is not a valid message: {why}") from None
    if size > _LARGEST_MESSAGE:
        raise CannotParseText(
            f"Line {number} takes {size:,} bytes, but the request limit is {LARGEST_BODY:,}. Nothing was sent."
        )
    return _Message(item, size)


def _batches(messages: Sequence[_Message]) -> Iterator[list[int]]:
    """Yield the indexes of the messages of moderately sized requests. A larger message is sent alone.

    The messages of a partition go together and in their order. A request writes a segment to each of its partitions,
    and the search for a duplicate reads all segments of one.
    """
    places_of: dict[str, list[int]] = {}
    for place, message in enumerate(messages):
        places_of.setdefault(message.item.partition, []).append(place)
    batch: list[int] = []
    bytes_of_batch = 0
    for place in chain.from_iterable(places_of.values()):
        size = messages[place].size
        if batch and (len(batch) == _MESSAGES_AT_ONCE or bytes_of_batch + size > _BYTES_AT_ONCE):
            yield batch
            batch, bytes_of_batch = [], 0
        batch.append(place)
        bytes_of_batch += size
    if batch:
        yield batch
