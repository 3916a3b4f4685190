"""Implementation of `--trace` for `chsim insert` and `chsim sql`."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager
from dataclasses import asdict
from typing import Any

from clickhouse_sim.cli.output.messages import narrate
from clickhouse_sim.cli.output.render import PrintRecord, Renderer
from clickhouse_sim.cli.output.trace import SHOWN_ENTRIES, TraceText
from clickhouse_sim.client.trace import Trace, Tracer
from clickhouse_sim.cluster.cluster import Cluster
from clickhouse_sim.inspector.sources.secrets import shown_znode
from clickhouse_sim.timeline.requests import request_title
from replica.api.causes import caused_by
from replica.api.commands import InsertStatus
from replica.api.errors import ClickHouseError
from replica.protocol.plurals import counted

_DETAILED_BLOCKS = 2
_NO_REQUESTS = "The statement sent no request to the coordinator."


class _TracePrinter:
    """Prints the trace of one statement: with each inserted block, and otherwise at the end."""

    def __init__(self, tracer: Tracer, renderer: Renderer, print_record: PrintRecord) -> None:
        self._tracer = tracer
        self._is_pretty = renderer.is_pretty
        self._print_record = print_record
        self._text = TraceText()
        self._blocks = 0
        self._summarized_blocks = 0
        self._summarized_requests: Counter[str] = Counter()
        self._missing: dict[str, str] = {}

    def finish(self) -> None:
        """Print the summary of the later blocks, and the requests that belong to no block."""
        if self._summarized_blocks:
            lines = [f"{counted(self._summarized_blocks, 'more block')}, whose log entries were not followed:"]
            lines += [f"  {count:>7,}  {title}" for title, count in self._summarized_requests.items()]
            self._print_record({}, "\n".join(lines))
        trace = self._collect(SHOWN_ENTRIES)
        if trace.requests and (self._is_pretty or not self._blocks):
            self._print_record({"trace": _values(trace)}, "\n".join(self._text.lines(trace)))
        elif not (self._blocks or trace.missing):
            narrate(_NO_REQUESTS)
        for server, reason in self._missing.items():
            narrate(f"The trace lacks requests of {server}: {reason}")

    def print_block(self, values: Mapping[str, Any], sentence: str) -> None:
        self._blocks += 1
        has_failed = values["status"] in (InsertStatus.NOT_STORED, InsertStatus.UNKNOWN)
        is_detailed = self._blocks <= _DETAILED_BLOCKS or has_failed
        trace = self._collect(SHOWN_ENTRIES if is_detailed else 0)
        if not self._is_pretty:
            self._print_record({**values, "trace": _values(trace)}, sentence)
        elif is_detailed:
            self._print_record(values, "\n".join([sentence, *self._text.lines(trace)]))
        else:
            self._summarized_blocks += 1
            self._summarized_requests.update(map(request_title, trace.requests))

    def _collect(self, entries_to_follow: int) -> Trace:
        trace = self._tracer.collect(entries_to_follow)
        self._missing |= trace.missing
        return trace


@contextmanager
def tracing(cluster: Cluster, renderer: Renderer, print_record: PrintRecord) -> Iterator[PrintRecord]:
    """Trace the statement that the `with` block runs, even if a server refuses it.

    Yields a replacement for `print_record` that adds its trace to the record of each inserted block.
    """
    running = cluster.living_replicas()
    absent = {
        name: f"It is {cluster.member(name).condition.value}."
        for name in cluster.folder.settings().replica_names
        if name not in running
    }
    with closing(Tracer(running, absent)) as tracer, caused_by([tracer.id]):
        printer = _TracePrinter(tracer, renderer, print_record)
        try:
            yield printer.print_block
        except ClickHouseError:
            printer.finish()
            raise
        printer.finish()


def _values(trace: Trace) -> dict[str, Any]:
    return asdict(trace, dict_factory=_without_secrets)


def _without_secrets(fields: list[tuple[str, Any]]) -> dict[str, Any]:
    """Hide the credentials in an operation's data, as `chsim znodes` does."""
    record = dict(fields)
    if record.get("data"):
        path = record["path"] + "0000000000" if record["is_sequential"] else record["path"]
        record["data"] = shown_znode(path, record["data"].encode(), None).decode(errors="replace")
    return record
