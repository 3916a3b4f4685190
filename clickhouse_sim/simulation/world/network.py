"""The simulated network: delays, message loss and addressing.

Messages are bytes and may be reordered. The coordinator client adds its own ordering.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextvars import copy_context
from dataclasses import dataclass
from fnmatch import fnmatchcase

from clickhouse_sim.simulation.world.events import Kind
from clickhouse_sim.simulation.world.gate import Gate, context_of
from clickhouse_sim.simulation.world.trace import Trace, fingerprint
from coordinator.clients.delivery import Message
from coordinator.core import requests as ask
from replica.api.errors import ClickHouseError, NetworkError, error_from_json
from replica.storage.runtime.environment import Chance

Answer = Callable[[bytes], Awaitable[bytes]]

_SHARES = range(1000)
PART_COMMIT = "Create,Delete"
INSERT_COMMIT = "Create,Delete,Create,Create"  # log entry, lock, an id, the part or one more id
QUORUM_FAILURE = "*Check,Delete,Create"  # checks the log; status, failed_parts
MULTI_NAMES = {
    INSERT_COMMIT: "insert commit",
    PART_COMMIT: "part commit",  # the same, or a part that no replica has yet
    "CheckNotExists,Create": "block number allocation",
    "Create,SetData": "log pull, merge assignment or activation",
    "Create,Create,SetData": "two-entry log pull or queue update",
    "Create,Check": "part registration",
    "Delete": "removal of parts or entries",
    QUORUM_FAILURE: "quorum failure transaction",
}
"""The multis that faults aim at, by their first operations."""


@dataclass(frozen=True, slots=True)
class NetworkConditions:
    """Each message takes a random time between `quickest` and `slowest` seconds, and `loss_permille` of 1,000 are
    lost."""

    quickest_seconds: float = 0.0002
    slowest_seconds: float = 0.005
    loss_permille: int = 0

    def __str__(self) -> str:
        delay = f"{self.quickest_seconds} to {self.slowest_seconds} s"
        return f"delays messages by {delay} and loses {self.loss_permille} in 1000"


HEALTHY = NetworkConditions()


@dataclass(frozen=True, slots=True)
class _Endpoint:
    """The request handler at an address, and the gate of its process."""

    answer: Answer
    gate: Gate


class Network:
    """One network for all machines of a run; `conditions` may be changed at any time.

    Each of `on_multi` is called for each multi or its reply when it is sent, with whether it is lost.
    """

    def __init__(self, chance: Chance, trace: Trace) -> None:
        self.conditions = HEALTHY
        self.on_multi: list[Callable[[Message, bool], None]] = []
        self._chance = chance
        self._trace = trace
        self._cuts: set[tuple[str, str]] = set()
        self._slow: dict[tuple[str, str], NetworkConditions] = {}
        self._without_multis: dict[str, str] = {}
        self._next_lost: dict[str, tuple[str, str, Callable[[], None]]] = {}
        self._next_late: dict[str, tuple[str, float, Callable[[], None]]] = {}
        self._replies_to_lose: dict[tuple[int, int], Callable[[], None]] = {}
        self._answering: dict[asyncio.Task[bytes], tuple[str, str]] = {}  # client and address
        self._endpoints: dict[str, _Endpoint] = {}
        # A message that was sent arrives even if its sender is paused.
        self._context = copy_context()

    # --- one message -----------------------------------------------------------------------------------------

    def delay(self, source: str, target: str, what: Message | str) -> float | None:
        """Return the seconds that a message takes to the target, or None if it is lost."""
        conditions = self._slow.get((source, target), self.conditions)
        multi = what if isinstance(what, Message) and isinstance(what.about, ask.Multi) else None
        lost = (source, target) in self._cuts or (multi is not None and self._is_muted(multi))
        if not lost and conditions.loss_permille:
            lost = self._chance.choose("message lost", _SHARES) >= 1000 - conditions.loss_permille
        if multi is not None:
            for listener in self.on_multi:
                listener(multi, lost)
        if lost:
            self._trace.note("network", f"from {source} to {target} ({what})", Kind.LOST_MESSAGE)
            return None
        share = self._chance.choose("message delay", _SHARES) / 1000
        usual = conditions.quickest_seconds + share * (conditions.slowest_seconds - conditions.quickest_seconds)
        return usual if multi is None else usual + self._lateness(multi)

    def together(self, messages: int) -> int:
        """Return how many of the messages that are sent at once travel together."""
        return self._chance.choose("messages in one", range(messages, 0, -1))

    def cut(self, one: str, other: str, *, one_way: bool = False) -> None:
        """Drop all messages from `one` to `other`, and also those in the other direction unless `one_way`."""
        self._cuts.add((one, other))
        if not one_way:
            self._cuts.add((other, one))
        way = f"from {one} to {other}" if one_way else f"between {one} and {other}"
        self._trace.note("network", f"drops all messages {way}", Kind.PARTITION)

    def cut_off_from(self, name: str) -> list[str]:
        """Return the machines that this one cannot reach, or that cannot reach it."""
        return sorted({machine for way in self._cuts if name in way for machine in way} - {name})

    def slow_down(self, one: str, other: str, conditions: NetworkConditions) -> None:
        """Apply these conditions to the link between two machines, instead of those of the network."""
        self._slow[one, other] = self._slow[other, one] = conditions
        self._trace.note("network", f"{conditions} between {one} and {other}", Kind.SLOW_LINK)

    def heal(self, one: str, other: str) -> None:
        """Undo `cut` and `slow_down` in both directions, if there are any."""
        self._cuts -= {(one, other), (other, one)}
        for way in ((one, other), (other, one)):
            self._slow.pop(way, None)
        self._trace.note("network", f"heals the link between {one} and {other}", Kind.HEALS)

    def lose_multi_replies(self, client: str) -> None:
        """Lose the reply to each later multi of this client. The coordinator still applies the multis."""
        self._without_multis[client] = "reply"
        self._trace.note("network", f"loses multi replies to {client}", Kind.LOST_MULTI_REPLIES)

    def lose_multi_requests(self, client: str) -> None:
        """Lose each later multi of this client before it reaches the coordinator."""
        self._without_multis[client] = "request"
        self._trace.note("network", f"loses multi requests of {client}", Kind.LOST_MULTI_REQUESTS)

    def deliver_multis(self, client: str) -> None:
        """End every loss and delay of this client's multis, if there is any."""
        undone = [each.pop(client, None) for each in (self._without_multis, self._next_lost, self._next_late)]
        if any(undone):
            self._trace.note("network", f"delivers multis of {client}", Kind.HEALS)

    def lose_next_reply(
        self, client: str, multi: str, then: Callable[[], None] = lambda: None, *, also_in_flight: bool = False
    ) -> None:
        """The reply to the client's next multi that begins with these operations, as `Create,Delete`, is lost.

        `then` is called at the moment when it is. With `also_in_flight`, the multi may have been sent already.
        """
        self._next_lost[client] = multi, "any reply" if also_in_flight else "reply", then
        kind = Kind.LOST_COMMIT if multi == INSERT_COMMIT else Kind.LOST_REPLY
        self._announce("lose the reply to", multi, client, kind)

    def will_lose_reply(self, client: str) -> bool:
        """Return whether `lose_next_reply` still waits for its multi."""
        return client in self._next_lost and self._next_lost[client][1] != "request"

    def lose_next_request(self, client: str, multi: str) -> None:
        """The client's next multi that begins with these operations does not arrive."""
        self._next_lost[client] = multi, "request", lambda: None
        kind = Kind.LOST_COMMIT if multi == INSERT_COMMIT else Kind.LOST_MULTI_REQUESTS
        self._announce("lose", multi, client, kind)

    def delay_next_request(
        self, client: str, multi: str, seconds: float, then: Callable[[], None] = lambda: None
    ) -> None:
        """Delay the client's next multi that begins with these operations, and all that follows on its connection.

        `*` stands for any operations. `then` is called once the multi is sent.
        """
        self._next_late[client] = multi, seconds, then
        kind = Kind.DELAYED_COMMIT if multi == PART_COMMIT else Kind.DELAYED_MULTI
        self._announce("deliver", multi, client, kind, f" {seconds:g} s late")

    def _announce(self, verb: str, multi: str, client: str, kind: Kind, ending: str = "") -> None:
        what = f"will {verb} the next {MULTI_NAMES.get(multi, multi)} of {client}{ending}"
        self._trace.note("network", what, kind)

    def _lateness(self, message: Message) -> float:
        wanted, seconds, then = self._next_late.get(message.client, ("", 0.0, None))
        if then is None or message.kind != "request" or not fnmatchcase(message.multi or "", f"{wanted}*"):
            return 0.0
        del self._next_late[message.client]
        asyncio.get_running_loop().call_soon(then)
        return seconds

    def _is_muted(self, message: Message) -> bool:
        return self._without_multis.get(message.client) == message.kind or self._is_to_be_lost(message)

    def _is_to_be_lost(self, message: Message) -> bool:
        """Whether this is the one message to lose; learns from requests which reply that is."""
        key = message.session_id, message.xid
        wanted, lost, then = self._next_lost.get(message.client, ("", "", None))
        # "any reply" is recognized when the reply is sent, and the others when the request is.
        is_its_turn = message.kind == ("reply" if lost == "any reply" else "request")
        if then is not None and is_its_turn and (message.multi or "").startswith(wanted):
            del self._next_lost[message.client]
            if lost == "request":
                return True
            self._replies_to_lose[key] = then
        if message.kind == "reply" and key in self._replies_to_lose:
            asyncio.get_running_loop().call_soon(self._replies_to_lose.pop(key))
            return True
        return False

    def link(self, one: str, other: str, gate: Gate) -> Link:
        """The way between two machines for a life of `one`."""
        return Link(self, one, other, gate)

    # --- question and answer ---------------------------------------------------------------------------------

    def listen(self, address: str, answer: Answer, gate: Gate) -> None:
        """Answer questions at `<machine>:<port>`, each in a task of the gate's life, until `hang_up` or its crash.

        Raises OSError when somebody living listens there already.
        """
        if self._endpoint(address) is not None:
            raise OSError(f"address already in use: {address}")
        self._endpoints[address] = _Endpoint(answer, gate)

    def hang_up(self, address: str) -> None:
        """Stop listening; questions that are being answered still are."""
        self._endpoints.pop(address, None)

    async def ask(self, asker: str, address: str, what: str, question: bytes, *, times: int = 1) -> bytes:
        """Send a request `times` times, and return the first response.

        Raises the server's ClickHouseError, or NetworkError if no process listens there or it has crashed meanwhile.
        If a message is lost, this waits forever, so the caller needs a deadline. The request is sent immediately, and
        is executed even if the caller stops waiting.
        """
        host = address.rpartition(":")[0]
        outcome: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()

        def arrive() -> None:
            endpoint = self._endpoint(address)
            if endpoint is None:
                fail("connection refused")
            else:
                task = self._answer(endpoint, question, succeed, fail)
                self._answering[task] = asker, address

        def succeed(answer: bytes) -> None:
            self._send(host, asker, f"{what} answer {fingerprint(answer)}", lambda: _settle(outcome, answer))

        def fail(why: str) -> None:
            error = NetworkError(f"{address} cannot be reached: {why}")
            self._send(host, asker, f"{what} failure", lambda: _settle(outcome, error))

        for _ in range(times):
            self._send(asker, host, f"{what} question {fingerprint(question)}", arrive)
        return _opened(await outcome)

    def _answer(
        self, endpoint: _Endpoint, question: bytes, succeed: Callable[[bytes], None], fail: Callable[[str], None]
    ) -> asyncio.Task[bytes]:
        def done(task: asyncio.Task[bytes]) -> None:
            del self._answering[task]
            if task.cancelled():
                fail("the server died before responding")
            else:
                succeed(task.result())

        task = asyncio.get_running_loop().create_task(
            _answer_to(endpoint, question), context=context_of(endpoint.gate)
        )
        task.add_done_callback(done)
        return task

    def served_requests(self) -> list[tuple[str, str]]:
        """Return the client and the machine of each request that a server is working on."""
        return [(asker, address.rpartition(":")[0]) for asker, address in self._answering.values()]

    def cancel_requests_of(self, asker: str) -> None:
        """Cancel the requests of a client that servers are working on."""
        for task, (owner, _) in self._answering.items():
            if owner == asker:
                task.cancel()

    async def abort_requests_at(self, address: str) -> None:
        """Cancel the requests that are being served at an address, and wait until they have ended."""
        tasks = [task for task, (_, served_at) in self._answering.items() if served_at == address]
        for task in tasks:
            task.cancel()
        if tasks:
            await asyncio.wait(tasks)

    def _endpoint(self, address: str) -> _Endpoint | None:
        endpoint = self._endpoints.get(address)
        return endpoint if endpoint is not None and endpoint.gate.open else None

    def _send(self, source: str, target: str, what: str, arrive: Callable[[], None]) -> None:
        def arrived() -> None:
            self._trace.note("network", f"{source} > {target} {what}")
            arrive()

        seconds = self.delay(source, target, what)
        if seconds is not None:
            asyncio.get_running_loop().call_later(seconds, arrived, context=self._context)


class Link:
    """The way between two machines during a life of the first; fits `coordinator.clients.delivery.Delivery`."""

    def __init__(self, network: Network, one: str, other: str, gate: Gate) -> None:
        self._network = network
        self._one = one
        self._other = other
        self._gate = gate

    def delay(self, message: Message) -> float | None:
        """Seconds on the way; None for a lost message, and for every message once the life is over."""
        if not self._gate.open:
            return None
        source, target = (self._other, self._one) if message.comes_back else (self._one, self._other)
        return self._network.delay(source, target, message)

    def together(self, requests: int) -> int:
        """As many as are drawn; all of them if it is the calm one."""
        return self._network.together(requests)


# An answer crosses as one letter and its content.
_RESULT, _ERROR = b"R", b"E"


async def _answer_to(endpoint: _Endpoint, question: bytes) -> bytes:
    try:
        return _RESULT + await endpoint.answer(question)
    except ClickHouseError as error:
        return _ERROR + error.to_json().encode()
    except Exception as problem:
        # Like the real endpoint, return the error to the client. Its retry must not hide a bug.
        asyncio.get_running_loop().call_exception_handler({"message": "a request failed", "exception": problem})
        return _ERROR + ClickHouseError(f"{type(problem).__name__}: {problem}").to_json().encode()


def _settle(outcome: asyncio.Future[bytes], result: bytes | NetworkError) -> None:
    if outcome.done():
        return
    if isinstance(result, NetworkError):
        outcome.set_exception(result)
    else:
        outcome.set_result(result)


def _opened(answer: bytes) -> bytes:
    if answer[:1] == _ERROR:
        raise error_from_json(answer[1:].decode())
    return answer[1:]
