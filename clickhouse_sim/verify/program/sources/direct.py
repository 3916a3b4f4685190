"""Decide about the addresses that get no faults: those of a command such as `--setup`, and those of datagrams."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager

import psutil

from clickhouse_sim.verify.options.source_names import Treatment
from clickhouse_sim.verify.program.confinement.addresses import UNREADABLE, Address
from clickhouse_sim.verify.program.confinement.routes import Route
from clickhouse_sim.verify.program.sources.choice import Source, parse_source, source_of
from clickhouse_sim.verify.program.sources.refusals import Refusals


class NamedServices:
    """`texts` are the values of `--source`. Raises BadOptions."""

    def __init__(self, texts: Sequence[str]) -> None:
        self._texts = texts
        self._sources = [source for text in texts for source in parse_source(text)]

    def allows(self, address: Address) -> bool:
        source = self._source_of(address)
        return source is not None and source.treatment is not Treatment.REFUSE

    def paths(self) -> list[str]:
        """Return the paths with `=off`. A file or folder there belongs to a service."""
        return [each.host for each in self._sources if each.host.startswith("/") and each.treatment is Treatment.OFF]

    @contextmanager
    def route(
        self, option: str, processes: Callable[[], list[psutil.Process]], fixed_ports: Mapping[int, int]
    ) -> Iterator[Route]:
        """Yield the route of one command. See `Relay` for the arguments. Raises Refused after the block."""

        def route(address: Address) -> bytes | None:
            if address.is_local and address.port in fixed_ports:
                return address.on_loopback("127.0.0.1", fixed_ports[address.port])
            if self.allows(address) or refusals.is_own(address):
                return b""
            if self._source_of(address) is None:
                refusals.add(address)
            return None

        with closing(Refusals(self._texts, processes, option)) as refusals:
            yield route

    def _source_of(self, address: Address) -> Source | None:
        return None if address == UNREADABLE else source_of(address, self._sources)
