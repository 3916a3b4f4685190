"""The Python client of the broker's HTTP API."""

from __future__ import annotations

import http.client
import json
import time
from collections.abc import Sequence
from types import TracebackType
from typing import Any
from urllib.parse import urlsplit

from clickhouse_sim.access.redaction import redacted
from clickhouse_sim.access.secret import InvalidSecret, bearer, secret_from
from clickhouse_sim.ingest.partition_log import wire
from clickhouse_sim.ingest.partition_log.defaults import DEFAULT_GROUP, DEFAULT_LEASE_SECONDS, DEFAULT_URL
from clickhouse_sim.ingest.partition_log.errors import BadRequest, BadSetting, BrokerUnreachable
from clickhouse_sim.ingest.partition_log.messages import (
    AckItem,
    AckStatus,
    Popped,
    PushItem,
    QueueOptions,
    Receipt,
)
from clickhouse_sim.ingest.partition_log.validation import LARGEST_BODY, check_duration

PATIENCE_SECONDS = 30.0
_IDLE_SECONDS = 30.0
"""Reconnect after this idle time. The broker closes a connection after twice as long."""


class BrokerClient:
    """A connection to the broker at an `http://` address, reopened after a failure. Not thread-safe.

    `patience_seconds` is the timeout for connecting and for each response. `secret` defaults to `CHSIM_SECRET`.

    The methods match those of `PartitionLog`. They raise BrokerRefused for an error response, BadRequest (before
    sending) for a request that is too large or not JSON, and BrokerUnreachable if there is no connection or response.
    """

    def __init__(
        self, url: str = DEFAULT_URL, patience_seconds: float | None = PATIENCE_SECONDS, *, secret: str | None = None
    ) -> None:
        if patience_seconds is not None:
            check_duration("patience_seconds", patience_seconds)
        self._headers = {"Content-Type": "application/json"}
        try:
            if secret := secret or secret_from():
                self._headers["Authorization"] = bearer(secret)
        except InvalidSecret as problem:
            raise BadSetting(str(problem)) from None
        self.url, self._shown = url, redacted(url)
        try:
            parts = urlsplit(url)
            host, port = parts.hostname, parts.port
        except ValueError:  # its message quotes a part of the URL
            parts, host, port = urlsplit(""), None, None
        if parts.scheme != "http" or not host or parts.path.strip("/") or parts.query:
            raise BadSetting(f"{self._shown!r} is not a valid broker URL. Use http://host:port.")
        self._connection = http.client.HTTPConnection(host, port or 80, timeout=patience_seconds)
        self._used_at = time.monotonic()

    def __enter__(self) -> BrokerClient:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, problem: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    def push(self, items: Sequence[PushItem]) -> list[Receipt]:
        unsure = "The messages may have been stored. It is safe to retry with the same ids."
        return wire.receipts_of(self._ask("POST", "/api/v1/push", {"items": wire.push_json(items)}, unsure))

    def pop(
        self,
        queue: str,
        partition: str | None = None,
        *,
        group: str = DEFAULT_GROUP,
        batch: int = 1,
        lease_seconds: int = DEFAULT_LEASE_SECONDS,
    ) -> Popped:
        asked = {
            "queue": queue,
            "partition": partition,
            "group": group,
            "batch": batch,
            "leaseSeconds": lease_seconds,
        }
        unsure = "Messages may have been leased; they are delivered again when the lease ends."
        return wire.popped_of(self._ask("POST", "/api/v1/pop", asked, unsure))

    def ack(self, items: Sequence[AckItem]) -> list[AckStatus]:
        unsure = "The ack may have been applied. If so, a retry returns already_acked."
        return wire.acks_of(self._ask("POST", "/api/v1/ack", {"items": wire.ack_json(items)}, unsure))

    def transaction(self, items: Sequence[PushItem], acks: Sequence[AckItem] = ()) -> list[Receipt]:
        asked = {"push": wire.push_json(items), "ack": wire.ack_json(acks)}
        unsure = "The transaction may have committed. If so, a retry of its messages fails as a duplicate."
        return wire.receipts_of(self._ask("POST", "/api/v1/transaction", asked, unsure))

    def configure(self, queue: str, **options: int) -> QueueOptions:
        """Replace all options: `dedupWindowSeconds` and `retentionSeconds`; what is left out has its default."""
        unsure = "The options may have been changed. It is safe to retry."
        answer = self._ask("POST", "/api/v1/configure", {"queue": queue, "options": options}, unsure)
        chosen = answer["options"]
        return QueueOptions(chosen["dedupWindowSeconds"], chosen["retentionSeconds"])

    def stats(self) -> dict[str, Any]:
        """Return the response of /api/v1/stats."""
        counts: dict[str, Any] = self._ask(
            "GET", "/api/v1/stats", None, "The request changes nothing, so it is safe to retry."
        )
        return counts

    def close(self) -> None:
        self._connection.close()

    def _ask(self, method: str, path: str, document: Any, unsure: str) -> Any:
        """Send a request and return its JSON response. `unsure` is the advice for a lost response."""
        body = None if document is None else wire.body_of(document)
        if body is not None and len(body) > LARGEST_BODY:
            raise BadRequest(
                f"The request has {len(body):,} bytes; at most {LARGEST_BODY:,} are allowed. Nothing was sent."
            )
        self._connect()
        try:
            self._connection.request(method, path, body, self._headers)
            answer = self._connection.getresponse()
            content = answer.read()
            self._used_at = time.monotonic()
        except (OSError, http.client.HTTPException) as problem:
            self._connection.close()
            raise BrokerUnreachable(
                f"No response from the broker at {self._shown}: {str(problem) or type(problem).__name__}. {unsure}"
            ) from None
        if answer.status >= 300:
            raise wire.refusal_of(answer.status, content)
        try:
            return json.loads(content)
        except ValueError:
            raise wire.refusal_of(answer.status, content) from None

    def _connect(self) -> None:
        """Connect if there is no connection or it has been idle too long."""
        if time.monotonic() - self._used_at > _IDLE_SECONDS:
            self._connection.close()
        if self._connection.sock is not None:
            return
        try:
            self._connection.connect()
        except (OSError, UnicodeError) as problem:
            self._connection.close()
            raise BrokerUnreachable(
                f"No connection to the broker at {self._shown}: {str(problem) or type(problem).__name__}. "
                "Nothing was sent. Is the broker running? See --url / CHSIM_BROKER."
            ) from None
        self._used_at = time.monotonic()
