"""Choose the replica of a shard that receives an insert (PoolWithFailoverBase.h, ConnectionEstablisher.cpp)."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import zip_longest
from typing import Any, TypeVar

import pyarrow as pa

from replica.api.commands import BlockOutcome, ProbeTable
from replica.api.errors import (
    AllConnectionTriesFailed,
    AllReplicasAreStale,
    NetworkError,
    SocketTimeout,
    TableIsReadOnly,
    UnknownDatabase,
    UnknownTable,
)
from replica.api.rows import InsertBlock, Scan
from replica.cluster.distributed.settings import SendSettings
from replica.storage.runtime.environment import Environment, Peer, shuffled

T = TypeVar("T")
Name = tuple[str, str]
Insert = Callable[[InsertBlock], Awaitable[BlockOutcome]]

REPLICA_DRAW = "replica of a shard"
_ERROR_HALF_LIFE_SECONDS = 60
_ERROR_CAP = 1000


@dataclass(frozen=True, slots=True)
class Connection:
    """A table on a server that has responded. The fields after `insert` are those of `ProbeTable`."""

    server: str
    table: Name
    insert: Insert
    columns: dict[str, list[str]]
    is_readonly: bool = False
    delay: int = 0


class Connections:
    """The other servers as one server sees them. It prefers those that have failed less often recently."""

    def __init__(self, environment: Environment, own_name: str, own: Peer, write_locally: Insert) -> None:
        self.own_name = own_name
        self._own = own
        self._write_locally = write_locally
        self._peers = environment.peers
        self._chance = environment.chance
        self._errors: Counter[str] = Counter()
        self._decayed_at: float | None = None
        self._turns: Counter[tuple[str, ...]] = Counter()

    async def to_shard(self, replicas: Sequence[str], table: Name, settings: SendSettings) -> Connection:
        """Connect to a replica. Raises AllConnectionTriesFailed, AllReplicasAreStale and TableIsReadOnly."""
        failures: dict[str, str] = {}
        found: list[Connection] = []
        left = self.in_order(replicas, settings)
        max_delay = settings.max_replica_delay_for_distributed_queries
        for _ in range(max(1, settings.connections_with_failover_max_tries)):
            for name in list(left):
                try:
                    connection = await self.to_server(name, table, settings)
                except (NetworkError, SocketTimeout) as problem:
                    self.note_failure(name)
                    failures[name] = f"{name}: {problem.message}"
                    continue
                except (UnknownTable, UnknownDatabase):
                    failures[name] = f"There is no table {'.'.join(table)} on server {name}"
                else:
                    found.append(connection)
                    if _is_usable(connection, settings) and not 0 < max_delay <= connection.delay:
                        return connection
                left.remove(name)
        if not found:
            raise AllConnectionTriesFailed(f"All connection tries failed. {'. '.join(failures.values())}")
        if not (usable := [each for each in found if _is_usable(each, settings)]):
            raise TableIsReadOnly(f"Table {'.'.join(table)} is read-only on each replica that responds")
        if not settings.fallback_to_stale_replicas_for_distributed_queries:
            raise AllReplicasAreStale(
                f"Each replica of {'.'.join(table)} that responds lags by {max_delay} s or more"
            )
        return min(usable, key=lambda each: each.delay)

    async def to_server(self, name: str, table: Name, settings: SendSettings) -> Connection:
        """Raises NetworkError, SocketTimeout and the server's error for the table."""
        server = self._own if name == self.own_name else self._peers.connect(name)
        (row,) = await _within(
            settings.handshake_timeout_ms / 1000, name, partial(server.execute, ProbeTable(*table))
        )

        async def insert(request: InsertBlock) -> BlockOutcome:
            return await _within(settings.receive_timeout, name, partial(server.insert, request))

        return Connection(name, table, insert, row["columns"], row["is_readonly"], row["delay"])

    async def to_own(self, table: Name) -> Connection:
        """Write to this server's table directly, as `prefer_localhost_replica` does. Raises UnknownTable."""
        (row,) = await self._own.execute(ProbeTable(*table))
        return Connection(self.own_name, table, self._write_locally, row["columns"])

    async def scan(self, replicas: Sequence[str], table: Name, columns: list[str]) -> pa.Table:
        """Read a table on this server if it is one of the replicas, or else on another. Raises as `to_shard`."""
        request = Scan(*table, columns)
        if self.own_name in replicas:
            return await self._own.scan(request)
        settings = SendSettings()
        name = (await self.to_shard(replicas, table, settings)).server
        return await _within(settings.receive_timeout, name, partial(self._peers.connect(name).scan, request))

    def note_failure(self, name: str) -> None:
        self._errors[name] = min(self._errors[name] + 1, _ERROR_CAP)

    def in_order(self, replicas: Sequence[str], settings: SendSettings) -> list[str]:
        """Sort replicas by their recent failures, then by `load_balancing`."""
        self._decay()
        policy, offset = settings.load_balancing.lower(), settings.load_balancing_first_offset
        turn = self._turns[tuple(replicas)]
        self._turns[tuple(replicas)] += policy == "round_robin"

        def rank(name: str) -> tuple[Any, ...]:
            at = replicas.index(name)
            by_policy = {
                "random": 0,
                "in_order": at,
                "first_or_random": at != offset % len(replicas),
                "round_robin": (at - turn) % len(replicas),
            }
            distance = sum(one != other for one, other in zip_longest(name, self.own_name))
            errors = max(0, self._errors[name] - settings.distributed_replica_max_ignored_errors)
            return errors, by_policy.get(policy, distance)

        return sorted(shuffled(self._chance, REPLICA_DRAW, replicas), key=rank)

    def _decay(self) -> None:
        now = asyncio.get_running_loop().time()
        if self._decayed_at is None:
            self._decayed_at = now
        elif halvings := int((now - self._decayed_at) / _ERROR_HALF_LIFE_SECONDS):
            self._errors = Counter({name: count >> halvings for name, count in self._errors.items()})
            self._decayed_at = now


def _is_usable(connection: Connection, settings: SendSettings) -> bool:
    return not (connection.is_readonly and settings.distributed_insert_skip_read_only_replicas)


async def _within(seconds: float, name: str, request: Callable[[], Awaitable[T]]) -> T:
    try:
        async with asyncio.timeout(seconds or None):
            return await request()
    except TimeoutError:
        raise SocketTimeout(f"{name} did not respond within {seconds:g} s") from None
    except NetworkError as problem:  # a subclass would make this server drop its own client
        raise NetworkError(problem.message) from None
