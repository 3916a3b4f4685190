"""End a run whose program has tried to connect to something that the user did not name, and say what to add."""

from __future__ import annotations

import json
import shlex
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress

import psutil

from clickhouse_sim.verify.options.errors import Refused
from clickhouse_sim.verify.options.source_names import Treatment
from clickhouse_sim.verify.program.confinement.addresses import LOCALHOST, UNREADABLE, Address
from clickhouse_sim.verify.program.confinement.sockets import has_listener, is_served_by
from clickhouse_sim.verify.program.sources.choice import looks_like_clickhouse, proxy_variable, starts_containers

_GRACE_SECONDS = 2.0  # in which the program can show its other addresses
_START_SECONDS = 10.0  # for a server that the program may have started itself, and polls until it listens
_POLL_SECONDS = 0.05
_OWN_ADDRESS = "take its address from $CLICKHOUSE_URL, and let no .env or configuration file override that"


class Refusals:
    """The refused addresses of one run. `sources` and `processes` are as in `Relay`, and `actor` names the latter."""

    def __init__(
        self, sources: Sequence[str], processes: Callable[[], list[psutil.Process]], actor: str = "The program"
    ) -> None:
        self._actor = actor
        self._sources = sources
        self._processes = processes
        self._lock = threading.Lock()
        self._deadlines: dict[Address, float] = {}  # the time.monotonic() at which each ends the program
        self._vacant: set[Address] = set()  # those at which nothing listened
        self._own: set[str | int] = set()  # the ports and paths at which the program has listened
        self._is_closed = threading.Event()
        self._watcher: threading.Thread | None = None

    def add(self, address: Address) -> None:
        is_vacant = address.is_local and not has_listener(address)
        if is_vacant and address.host.startswith("@"):
            return  # it would have failed anyway, like a connection to a path that does not exist
        if address.is_local and (_place(address) in self._own or not self._processes()):
            return  # the program's own listener has ended, or is being killed
        seconds = _START_SECONDS if is_vacant and not looks_like_clickhouse(address) else _GRACE_SECONDS
        with self._lock:
            self._deadlines.setdefault(address, time.monotonic() + seconds)
            if is_vacant:
                self._vacant.add(address)
        if self._watcher is None:
            self._watcher = threading.Thread(target=self._watch, name="chsim refusals", daemon=True)
            self._watcher.start()

    def is_own(self, address: Address) -> bool:
        """Return True if the program listens there. That excuses its earlier attempts, when nothing listened."""
        if not (address.is_local and is_served_by(self._processes(), address)):
            return False
        with self._lock:
            self._own.add(_place(address))
            for early in [address, *(each for each in self._vacant if _place(each) == _place(address))]:
                self._vacant.discard(early)
                self._deadlines.pop(early, None)
        return True

    def close(self) -> None:
        """Raise Refused if any address was refused."""
        self._is_closed.set()
        if self._watcher:
            self._watcher.join()
        if self._deadlines:
            raise Refused("\n".join(_advice(list(self._deadlines), self._sources, self._actor)))

    def _watch(self) -> None:
        """Kill a program that would retry forever, and any restart of it."""
        while not self._is_closed.wait(_POLL_SECONDS):
            for address in self._vacant.copy():
                if address.is_unix or has_listener(address):
                    self.is_own(address)
            if any(time.monotonic() > deadline for deadline in self._deadlines.copy().values()):
                for process in self._processes():
                    with suppress(psutil.Error):
                        process.kill()


def _place(address: Address) -> str | int:
    """A client of localhost tries both ::1 and 127.0.0.1."""
    return address.port or address.host


def _advice(addresses: Sequence[Address], sources: Sequence[str], actor: str) -> Iterator[str]:
    if UNREADABLE in addresses:
        yield (
            "verify cannot see where one of the run's processes connects, and has stopped it. That process may "
            "be a 32-bit program, or run as another user. Add --unwatched to let it connect anywhere, and change "
            "any file for good."
        )
    named = {_name(address): address for address in addresses if address != UNREADABLE}
    if not named:
        return
    yield f"{actor} tried to connect to {', '.join(named)}, which no --source names. verify refused that."
    if servers := [name for name, address in named.items() if looks_like_clickhouse(address)]:
        yield f"{', '.join(servers)} looks like ClickHouse. Correct the program: {_OWN_ADDRESS}."
    else:
        yield f"If that is ClickHouse, correct the program: {_OWN_ADDRESS}."
    values = list(sources)
    for name, address in named.items():
        treatment = Treatment.FAULT
        if variable := proxy_variable(address):
            yield f"{name} is the proxy in ${variable}, which reaches any host. Add a source's host to $no_proxy."
            treatment = Treatment.REFUSE
        elif starts_containers(address):
            yield f"{name} starts containers, whose connections verify can neither refuse nor fault."
            treatment = Treatment.OFF
        values.append(name + treatment)
    yield "Name only test instances of other services, since verify runs the program many times:"
    yield "  " + " ".join(f"--source {shlex.quote(value)}" for value in values)
    yield "or in chsim.toml:"
    yield f"  source = {json.dumps(values, ensure_ascii=False)}"
    yield "Append =off to allow a service without faults, or =refuse to run without it, as for telemetry."


def _name(address: Address) -> str:
    return str(address._replace(host="127.0.0.1") if address.host in LOCALHOST else address)
