"""The servers that a Distributed table or a cluster function reads (SelectStreamFactory.cpp)."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace

from clickhouse_sim.sql.query.sources.cluster_names import cluster_shards
from clickhouse_sim.sql.query.sources.sources import GivenSource, Source, reads_rows, source_on
from clickhouse_sim.sql.query.sources.system_views import is_built_in
from clickhouse_sim.sql.servers import Member
from clickhouse_sim.sql.session.context import Context
from clickhouse_sim.sql.session.query_settings import amount
from clickhouse_sim.sql.text.references import Reference, TableName
from replica.api.commands import RankReplicas
from replica.api.errors import (
    AllConnectionTriesFailed,
    AllReplicasAreStale,
    NetworkError,
    UnknownDatabase,
    UnknownTable,
)
from replica.api.rows import Scan
from replica.definition.metadata.distributed import distributed_engine
from replica.definition.sql_engine.syntax import Node, children, to_sql
from replica.protocol.topology import Shard
from replica.schema import TableSchema

_MAX_DELAY_SECONDS = "300"
_OF_BALANCING = ("load_balancing", "distributed_replica_")


@dataclass(frozen=True, slots=True)
class Remote:
    """The table `target` on each of the `shards`. A Distributed table has its own `schema`, key and settings."""

    shards: Sequence[Shard]
    target: TableName
    schema: TableSchema | None = None
    sharding_key: str = ""
    skips_unavailable: bool = False


Chosen = list[tuple[int, Member]]
"""The servers to read, each with the number of its shard."""


def distributed_table(name: TableName, source: Source) -> Remote | None:
    """Return what a Distributed table reads, also behind an Alias or a materialized view."""
    if is_built_in(name):
        return None
    storage = source.describe(name)
    clauses = storage.clauses
    if "target_table" not in clauses or "is_given" in clauses:
        return None
    target = TableName(clauses["target_database"], clauses["target_table"])
    if "shards" in clauses:  # a source that presents the tables of several servers as one
        return Remote([Shard(tuple(each)) for each in json.loads(clauses["shards"])], target, storage.schema)
    if "distributed_engine" not in clauses:
        behind = distributed_table(target, source)
        return behind and replace(behind, schema=storage.schema)
    engine = distributed_engine(clauses["distributed_engine"])
    shards = cluster_shards(engine.cluster, source.servers)
    return Remote(shards, target, storage.schema, engine.sharding_key, engine.settings.skip_unavailable_shards)


def remote_of(reference: Reference, source: Source, constant: Callable[[Node], str]) -> Remote | None:
    """Return what a reference reads on other servers, if anything. `constant` evaluates an argument."""
    if not reference.is_remote:
        try:
            return None if reference.is_view_call else distributed_table(reference.name, source)
        except (UnknownTable, UnknownDatabase):
            return None  # a column after IN, or an error that the query reports
    if isinstance(source, GivenSource) and source.others is None and not reference.all_replicas:
        return None  # the server has read the rows
    arguments = children(reference.node, "arguments")
    names = [each["name"] if each["type"] == "Identifier" else constant(each) for each in arguments[:1]]
    cluster = names[0] if names else "default"
    shards = cluster_shards(cluster, source.servers)
    if reference.all_replicas:
        shards = [Shard((name,)) for name in dict.fromkeys(name for each in shards for name in each.replicas)]
    has_key = len(arguments) > 3 or (len(arguments) == 3 and "." in to_sql(arguments[1]))
    return Remote(shards, reference.name, sharding_key=to_sql(arguments[-1]) if has_key else "")


def chosen_servers(remote: Remote, context: Context, source: Source) -> Chosen:
    """Return one replica of each available shard. Raises AllConnectionTriesFailed and AllReplicasAreStale."""
    if not reads_rows(source):
        return [(1, source.servers.local())]
    members = {each.name: each for each in source.servers.members()}
    if len(remote.shards) == 1 and members.keys().isdisjoint(remote.shards[0].replicas) and len(members) == 1:
        return [(1, source.servers.local())]  # a single connection does not know its server's name
    may_skip = context.is_on("skip_unavailable_shards", default=remote.skips_unavailable)
    chosen: Chosen = []
    problem = None
    for number, shard in enumerate(remote.shards, start=1):
        replicas = [members.get(name, Member(name)) for name in shard.replicas]
        try:
            chosen.append((number, _replica(remote, number, replicas, context, source)))
        except (AllConnectionTriesFailed, UnknownTable, UnknownDatabase) as error:
            if not may_skip:
                raise
            problem = error
    if problem is not None and not chosen:
        raise problem
    return chosen


def _replica(remote: Remote, number: int, replicas: list[Member], context: Context, source: Source) -> Member:
    """Prefer the local replica, then the first that is not stale, then the least stale (PoolWithFailoverBase.h)."""
    limit = amount(context.settings.get("max_replica_delay_for_distributed_queries", _MAX_DELAY_SECONDS))
    delays: dict[Member, int] = {}
    failures: dict[str, Exception | None] = {}
    for member in _candidates(replicas, context, source):
        if not member.address:
            failures[member.name] = None
            continue
        try:
            delays[member] = _delay(remote.target, source_on(member, source), is_needed=bool(limit))
        except (NetworkError, UnknownTable, UnknownDatabase) as error:
            failures[member.name] = error
        else:
            if not limit or delays[member] < limit:
                return member
    if delays and context.is_on("fallback_to_stale_replicas_for_distributed_queries", default=True):
        return min(delays, key=delays.__getitem__)
    if delays:
        raise AllReplicasAreStale(
            f"Each available replica of shard {number} is at least {limit:g} s behind in {remote.target}: see chsim "
            "why, or set fallback_to_stale_replicas_for_distributed_queries = 1"
        )
    missing = [each for each in failures.values() if isinstance(each, UnknownTable | UnknownDatabase)]
    if len(missing) == len(failures):
        raise type(missing[0])(f"On {', '.join(failures)}: {missing[0].message}")
    reasons = "; ".join(f"{name}: {getattr(each, 'message', 'not running')}" for name, each in failures.items())
    raise AllConnectionTriesFailed(
        f"Cannot read shard {number} from {reasons}. Start a replica, or set skip_unavailable_shards = 1"
    )


def _candidates(replicas: list[Member], context: Context, source: Source) -> Iterator[Member]:
    local = source.servers.local()
    if context.is_on("prefer_localhost_replica", default=True) and any(each.name == local.name for each in replicas):
        yield local
        replicas = [each for each in replicas if each.name != local.name]
    if len(replicas) < 2:
        yield from replicas
        return
    settings = {name: value for name, value in context.settings.items() if name.startswith(_OF_BALANCING)}
    with source.servers.connect(local) as replica:
        rows = replica.execute(RankReplicas(tuple(each.name for each in replicas), tuple(settings.items())))
    order = {row["name"]: position for position, row in enumerate(rows)}
    yield from sorted(replicas, key=lambda each: order.get(each.name, len(order)))


def _delay(name: TableName, source: Source, *, is_needed: bool) -> int:
    """Return a table's `absolute_delay`. Raises UnknownTable and UnknownDatabase."""
    engine = "" if is_built_in(name) else source.describe(name).clauses.get("own_engine", "")
    if not (is_needed and engine.startswith("Replicated")):
        return 0
    with source.servers.connect(source.servers.local()) as replica:
        rows = replica.scan(Scan("system", "replicas", ["database", "table", "absolute_delay"])).to_pylist()
    return max((row["absolute_delay"] for row in rows if TableName(row["database"], row["table"]) == name), default=0)
