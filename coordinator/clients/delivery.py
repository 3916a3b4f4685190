"""How messages travel between a client and the service in one process: each as a network says, in order or lost."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from contextvars import Context
from typing import NamedTuple, Protocol

from coordinator.core import requests as ask


class Message(NamedTuple):
    """A message to deliver, with its session, kind and subject.

    `kind` is `connect`, `welcome`, `request`, `reply`, `event`, `goodbye` or `heartbeat`; before there is a session
    its number is 0. `about` is the request, of a reply the one that it answers, or the event.

    As text `r1 s3 request 7 Create /a`, `r1 s3 reply 7 Create`, `r1 - connect`.
    """

    client: str
    session_id: int
    kind: str
    xid: int = 0
    about: ask.Request | ask.Event | None = None

    @property
    def comes_back(self) -> bool:
        """Whether the service has sent it."""
        return self.kind in ("reply", "event", "welcome", "goodbye")

    @property
    def multi(self) -> str | None:
        """The operations of the multi that it is about, as `Create,Delete`; None for every other message."""
        if not isinstance(self.about, ask.Multi):
            return None
        return ",".join(type(operation).__name__ for operation in self.about.operations)

    def __str__(self) -> str:
        session = f"s{self.session_id}" if self.session_id else "-"
        return " ".join([self.client, session, self.kind, *self._subject()])

    def _subject(self) -> list[str]:
        match self.about:
            case None:
                return []
            case ask.Event(kind, path):
                return [kind.name, path]
            case ask.MultiRead(reads) if self.kind != "reply":
                return [str(self.xid), "MultiRead", *(read.path for read in reads)]
        what = "" if self.kind == "reply" else self.multi or getattr(self.about, "path", "")
        return [str(self.xid), type(self.about).__name__, *([what] if what else [])]


class Delivery(Protocol):
    """How one message fares."""

    def delay(self, message: Message) -> float | None:
        """Seconds on the way, or None: the message is lost."""
        ...

    def together(self, requests: int) -> int:
        """Return how many of two or more requests travel in one message; by default, all.

        The rest follow later, possibly after another client's write.
        """
        return requests


class Lane:
    """One direction of a connection: messages arrive in order, and nothing arrives after a lost one.

    They are delivered in the receiver's context, so a paused process receives nothing.
    """

    def __init__(self, delivery: Delivery, context: Context) -> None:
        self._delivery = delivery
        self._context = context
        self._loop = asyncio.get_running_loop()
        self._waiting: deque[Callable[[], None]] = deque()
        self._last_arrival = 0.0
        self._broken = False

    def send(self, message: Message, arrive: Callable[[], None]) -> None:
        delay = self._delivery.delay(message)
        if delay is None:
            self._broken = True
        if self._broken or delay is None:
            return
        self._waiting.append(arrive)
        if not (delay or self._last_arrival):  # a network without latency needs no timers
            self._loop.call_soon(self._arrive, context=self._context)
            return
        arrival = self._loop.time() + delay
        if arrival > self._last_arrival:
            self._last_arrival = arrival
        self._loop.call_at(self._last_arrival, self._arrive, context=self._context)

    def send_out_of_order(self, message: Message, arrive: Callable[[], None]) -> None:
        """The same for a message that may overtake others, and be overtaken."""
        delay = self._delivery.delay(message)
        if delay is None:
            self._broken = True
        elif not self._broken:
            self._loop.call_later(delay, arrive, context=self._context)

    def _arrive(self) -> None:
        self._waiting.popleft()()
