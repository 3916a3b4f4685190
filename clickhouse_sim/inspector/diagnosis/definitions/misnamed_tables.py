"""Find tables that servers know under different names, because an EXCHANGE or RENAME did not run on all of them.

Their rows are intact, and must not be copied together. Nothing shows which names are meant, so each side gets an
alternative that gives its names to the other servers.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Hashable, Iterator
from dataclasses import replace
from itertools import permutations

from clickhouse_sim.inspector.diagnosis.definitions.definition_checks import copy_finding
from clickhouse_sim.inspector.diagnosis.findings import Finding, Severity, Symptom
from clickhouse_sim.inspector.diagnosis.remedies.steps import Step, Type
from clickhouse_sim.inspector.model.copies import NEW_SUFFIX, Catalog, Copy, is_inner, is_of_conversion
from clickhouse_sim.inspector.model.database_servers import replicated_databases
from clickhouse_sim.inspector.sources.discovery import TableName
from replica.protocol.plurals import counted, listed

NAMES_DIFFER = "table-names-differ"

Renames = dict[str, dict[str, dict[TableName, TableName]]]
"""`renames[a][b]` has the new names that make the tables of server b agree with those of server a."""


def misnamed(catalog: Catalog) -> list[tuple[set[TableName], Renames]]:
    """Return each set of names that are mixed up with each other."""
    namesakes: dict[Hashable, list[tuple[TableName, Copy]]] = defaultdict(list)
    for name, copies in sorted(catalog.copies.items()):
        if not (is_inner(name) or is_of_conversion(name)):
            for copy in copies.values():
                for identity in _identities(name, copy):
                    namesakes[identity].append((name, copy))
    moves = []
    for same in namesakes.values():
        # One server can have several replicas of a table, each with a name of its own.
        if len({copy.report.name for _, copy in same}) == len(same) and len({name for name, _ in same}) > 1:
            moves += [pair for pair in permutations(same, 2) if _should_agree(catalog, *pair)]
    groups: dict[TableName, frozenset[TableName]] = {}
    for (new, _), (old, _) in moves:
        joined = frozenset({new, old}).union(groups.get(new, ()), groups.get(old, ()))
        groups |= dict.fromkeys(joined, joined)
    found: dict[frozenset[TableName], Renames] = defaultdict(lambda: defaultdict(lambda: defaultdict(dict)))
    for (new, model), (old, copy) in moves:
        found[groups[new]][model.report.name][copy.report.name][old] = new
    return [(set(names), renames) for names, renames in found.items()]


def _should_agree(catalog: Catalog, one: tuple[TableName, Copy], other: tuple[TableName, Copy]) -> bool:
    """Replicas can be in different databases on purpose. That is a fault only if a name means two tables."""
    (name, copy), (other_name, peer) = one, other
    if name[0] == other_name[0]:
        return name != other_name and catalog.are_peers(name, copy, peer)
    is_ambiguous = peer.report.name in catalog.copies[name] or copy.report.name in catalog.copies[other_name]
    return is_ambiguous and catalog.layout.are_replicas(copy.report, peer.report)


def _identities(name: TableName, copy: Copy) -> Iterator[Hashable]:
    """Yield what a table keeps when it is renamed. ON CLUSTER gives all shards one UUID, and macros one path."""
    if copy.table:
        yield copy.table.path
    elif copy.path:
        yield copy.path
    if copy.uuid:
        yield copy.uuid
    path = copy.definition.path if copy.definition else ""
    if "{shard}" in path and not any(macro in path for macro in ("{uuid}", "{table}")):
        yield name[0], path


def misnamed_finding(catalog: Catalog, names: set[TableName], renames: Renames) -> Finding:
    sides: dict[tuple[Step, ...], list[str]] = defaultdict(list)
    for server in sorted(renames):
        steps = (step for other in sorted(renames[server]) for step in _steps(catalog, other, renames[server][other]))
        sides[tuple(steps)].append(server)
    states, choices = [], []
    for plan, servers in sides.items():
        hosts = listed(catalog.hosts[server] for server in servers)
        own = {name: copy for name in sorted(names) if (copy := catalog.copies[name].get(servers[0]))}
        states.append(f"On {hosts}, {listed((_state(*each) for each in own.items()), 6)}.")
        choices.append({"right": hosts, "renames": list(plan)})
    others = (moves for by_server in renames.values() for moves in by_server.values())
    is_exchange = all(set(moves) == set(moves.values()) for moves in others)
    fault = "have each other's paths or UUIDs" if is_exchange else "are different names for the same rows"
    evidence = (
        f"{listed(map('.'.join, sorted(names)))} {fault}, as when {'EXCHANGE' if is_exchange else 'RENAME'} ran on "
        f"only some servers. {' '.join(states)}"
    )
    server = min(sides.values(), key=len)[0]
    tables = [(name, copy) for name in sorted(names) if (copy := catalog.copies[name].get(server))]
    if any(name[0] in replicated_databases(copy.report) for name, copy in tables):  # DDL there acts on every server
        choices = []
    head, *rest = (copy_finding(Severity.WARNING, NAMES_DIFFER, *each, evidence, sides=choices) for each in tables)
    return replace(head, also=tuple(map(Symptom.of, rest)))


def _state(name: TableName, copy: Copy) -> str:
    return f"{'.'.join(name)} has {counted(copy.rows, 'row')} at {copy.path or f'the UUID {copy.uuid}'}"


def _steps(catalog: Catalog, server: str, moves: dict[TableName, TableName]) -> Iterator[Step]:
    """Give each table its new name. A table that has that name gets the old one, so every step can be undone."""
    moves = dict(moves)
    taken = {name for name, copies in catalog.definitions.items() if server in copies}
    # A database whose tables have no UUID cannot EXCHANGE them.
    is_atomic = all(catalog.copies[name][server].uuid for name in moves)
    while moves:
        old = min(moves, key=lambda name: (moves[name] in taken, name))
        new = moves.pop(old)
        host, spare = catalog.hosts[server], (old[0], old[1] + NEW_SUFFIX)
        if new not in taken:
            yield Step(Type.RENAME_TABLE, host, old, other=new)
            taken ^= {old, new}
        elif is_atomic:
            yield Step(Type.EXCHANGE_TABLES, host, old, other=new)
        else:
            for one, other in ((old, spare), (new, old), (spare, new)):
                yield Step(Type.RENAME_TABLE, host, one, other=other)
        if (displaced := moves.pop(new, old)) != old:
            moves[old] = displaced
