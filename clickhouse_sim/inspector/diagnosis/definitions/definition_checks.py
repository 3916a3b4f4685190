"""Compare the definitions of a table between servers, and recognize a statement that is still under way."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Hashable, Iterator, Sequence
from functools import lru_cache
from itertools import combinations, product, zip_longest

from clickhouse_sim.access.redaction import HIDDEN
from clickhouse_sim.inspector.diagnosis.definitions.row_counts import READ_SECONDS
from clickhouse_sim.inspector.diagnosis.findings import Finding, Severity
from clickhouse_sim.inspector.diagnosis.remedies.templates import advice
from clickhouse_sim.inspector.model.copies import Catalog, Copy
from clickhouse_sim.inspector.model.database_servers import replicated_databases
from clickhouse_sim.inspector.model.ddl import Database, DdlLog
from clickhouse_sim.inspector.model.definitions import (
    ROW_SETTINGS,
    columns,
    normalized,
    properties,
    with_tags,
    without_tags,
)
from clickhouse_sim.inspector.sources.discovery import TableName
from clickhouse_sim.inspector.sources.system_tables import PER_SERVER, unix_time
from clickhouse_sim.inspector.syntax import arguments, clauses, elements, settings_of, storage_clauses, words
from replica.protocol.plurals import listed
from replica.protocol.quoting import abbreviated

ON_SOME = "whether {}, which only some servers of a shard have, is meant for all"

_STATEMENT_SECONDS = 10.0  # for a statement that began after the DDL queue was read
_MOST_PAIRS = 3


class Changes:
    """The statements that may not have reached all servers yet."""

    def __init__(self, catalog: Catalog, logs: Sequence[DdlLog], stuck_after: float) -> None:
        self._catalog, now = catalog, catalog.snapshot.time
        pending, recent = [], []
        for log in logs:
            if isinstance(log, Database):
                pending += [task for replica in log.replicas for task in log.pending(replica)]
                recent += [task for task in log.tasks if now - task.time < stuck_after]
            else:
                pending += [task for task in log.tasks if set(task.hosts) - task.finished.keys()]
        self._pending, self._recent = (_words(task.query for task in tasks) for tasks in (pending, recent))
        # Without a log, nothing shows a statement that runs on one server after another.
        self._since = now - (min(stuck_after, _STATEMENT_SECONDS) if logs else stuck_after)

    def is_pending(self, name: TableName) -> bool:
        """Whether an unfinished task of a DDL log mentions the table."""
        return name[1] in self._pending

    def may_alter(self, name: TableName) -> bool:
        """Whether the table's definition is changing, or has just changed, on any server."""
        copies = self._catalog.definitions.get(name, {}).values()
        times = (unix_time(copy.row["metadata_modification_time"]) for copy in copies if copy.row)
        is_recent = any(self._since < time < self._catalog.snapshot.time + READ_SECONDS for time in times)
        return is_recent or self.is_pending(name) or name[1] in self._recent or any(map(_is_in_alter, copies))


def _words(queries: Iterator[str]) -> set[str]:
    return {word for query in queries for word in words(query)}


def _is_in_alter(copy: Copy) -> bool:
    """An ALTER changes the table's znodes first, and each replica's own when that replica has executed it.

    It then lasts until its mutation is done. If that fails, the remedy can be to undo the ALTER.
    """
    if not (copy.table and copy.status):
        return False
    alters = {mutation.id for mutation in copy.table.mutations if mutation.entry.alter_version >= 0}
    states = (replica.server for replica in copy.table.replicas if replica.server)
    if any(name in alters and not row["is_done"] for state in states for name, row in state.mutations.items()):
        return True
    table, own = copy.table, f"replicas/{copy.status['replica_name']}"
    return any(table.node(name).data != table.node(f"{own}/{name}").data for name in ("columns", "metadata"))


def different_definitions(catalog: Catalog, name: TableName, databases: Collection[Database]) -> Finding | None:
    """Compare the table between the servers that should agree on it."""
    variants: dict[Hashable, list[Copy]] = defaultdict(list)
    compared = _properties(catalog.comparable(name))
    for copy, own in compared.items():
        signature = frozenset((key, normalized(text)) for key, text in own.items()), tuple(columns(copy.query))
        variants[signature].append(copy)
    pairs = [
        (usual, odd)
        for usual, odd in combinations(sorted(variants.values(), key=len, reverse=True), 2)
        if any(_should_agree(catalog, name, *pair) for pair in product(usual, odd))
    ]
    if not pairs:
        return None
    evidence = " ".join(_difference(catalog, compared, *pair) for pair in pairs[:_MOST_PAIRS])
    evidence = f"The definition of {'.'.join(name)} differs between servers, and no ALTER is pending. {evidence}"
    usual, odd = pairs[0][0][0], pairs[0][1][0]
    if odd.status and usual.status and odd.path != usual.path and name[0] in replicated_databases(odd.report):
        # Recovery keeps a replicated table as it is, so a shard whose replicas all recover can miss an ALTER.
        for database in databases:
            if any(each.server and each.server.database == name[0] for each in database.replicas):
                kind, evidence = "database-shards-differ", f"{evidence} A recovery may have skipped an ALTER."
                return Finding(Severity.WARNING, kind, "", database.path, "", evidence, advice(kind))
    return copy_finding(Severity.WARNING, "definitions-differ", name, odd, evidence)


def copy_finding(
    severity: Severity, kind: str, name: TableName, copy: Copy, evidence: str, **values: object
) -> Finding:
    path = copy.table.path if copy.table else copy.path
    help_ = advice(kind, name, path, "", **values)
    return Finding(severity, kind, ".".join(name), path, copy.replica, evidence, help_)


def listed_hosts(catalog: Catalog, copies: Sequence[Copy]) -> str:
    return listed(dict.fromkeys(catalog.hosts[copy.report.name] for copy in copies))


def left_out(catalog: Catalog, name: TableName) -> Iterator[str]:
    """Yield a phrase, with a place for the name, for each way in which the table may differ without a finding."""
    copies, comparable = list(catalog.definitions[name].values()), catalog.comparable(name)
    if any(copy.row and copy.row["comment"] == PER_SERVER for copy in copies):
        yield "how {}, marked per-server, differs between servers"
    if len(comparable) > 1 and not _has_tags(comparable) and any(map(_has_hidden_strings, comparable)):
        yield "the strings in the definition of {}, which this snapshot hides"
    if len({_storage(copy.query) for copy in comparable if copy.definition}) > 1:
        yield "the codecs, storage rules and most settings of {}, which differ between servers"
    holders = [copy for copy in comparable if copy.engine == "Distributed"]
    peers = (peer for copy in holders for peer in catalog.replicas_of(copy.report) if "tables" in peer.rows)
    if any(peer.name not in catalog.definitions[name] for peer in peers):
        yield ON_SOME


@lru_cache(maxsize=4096)
def _storage(query: str) -> tuple[object, ...]:
    """Return the settings, codecs and storage rules that `properties` leaves out."""
    stated = storage_clauses(query)
    settings = {item for item in settings_of(query).items() if item[0] not in ROW_SETTINGS}
    codecs = {clauses(column, "CODEC", "TTL").get("CODEC", "") for column in arguments(stated[""])}
    rules = set(elements(stated.get("TTL", ""))).difference(elements(properties(query).get("TTL", "")))
    return frozenset(settings), frozenset(codecs), frozenset(rules)


def _has_hidden_strings(copy: Copy) -> bool:
    return any(HIDDEN in text for text in properties(copy.query).values())


def _has_tags(copies: Sequence[Copy]) -> bool:
    return all(copy.row and copy.row["string_tags"] for copy in copies if HIDDEN in copy.query)


def _properties(copies: Sequence[Copy]) -> dict[Copy, dict[str, str]]:
    """Of other engines, a snapshot keeps only the name.

    A setting counts if some server states it. Defaults alone differ between releases, as during an upgrade.
    """
    stated = {name for copy in copies for name in settings_of(copy.query) if name in ROW_SETTINGS}
    settings = {name: {copy: _setting(copy, name) for copy in copies} for name in sorted(stated)}
    has_tags, found = _has_tags(copies), {}
    for copy in copies:
        query = with_tags(copy.query, copy.row["string_tags"]) if has_tags and copy.row else copy.query
        found[copy] = dict(properties(query)) if query else {"the engine": copy.engine}
        for name, values in settings.items():
            if all(values.values()):
                found[copy][f"the setting {name}"] = values[copy]
    return found


def _setting(copy: Copy, name: str) -> str:
    """Return its value, or "" if that is unknown. Of the defaults, only those of the windows are read."""
    if value := settings_of(copy.query).get(name):
        return "" if HIDDEN in value else {"false": "0", "true": "1"}.get(value.lower(), value)
    if not name.startswith("replicated_"):
        return "0"
    rows = copy.report.rows.get("replicated_merge_tree_settings") or copy.report.rows.get("merge_tree_settings", [])
    return next((row["value"] for row in rows if row["name"] == name), "")


def _should_agree(catalog: Catalog, name: TableName, one: Copy, other: Copy) -> bool:
    """A server without rows of its own often has a Distributed table under the name of the others' local table."""
    if catalog.layout.are_replicas(one.report, other.report):
        return True
    is_gateway = (one.engine == "Distributed") != (other.engine == "Distributed")
    return not is_gateway and catalog.are_peers(name, one, other)


def _difference(catalog: Catalog, compared: dict[Copy, dict[str, str]], usual: list[Copy], odd: list[Copy]) -> str:
    """Return a sentence such as "On r3, the column v is missing (String on r1 and r2)."."""
    expected, actual = compared[usual[0]], compared[odd[0]]
    keys = [key for key in expected | actual if normalized(expected.get(key, "")) != normalized(actual.get(key, ""))]
    if "the engine" in keys and not (usual[0].query and odd[0].query):
        keys = ["the engine"]
    others = listed_hosts(catalog, usual)
    expected, actual = ({key: without_tags(text) for key, text in each.items()} for each in (expected, actual))
    phrases = []
    for key in keys:
        if expected.get(key) == actual.get(key):
            phrases.append(f"{key} has another string than on {others}")
        else:
            phrases.append(f"{key} is {_shown(actual, expected, key)} ({_shown(expected, actual, key)} on {others})")
    clause = listed(phrases, 5) or f"the columns have another order than on {others}"
    return f"On {listed_hosts(catalog, odd)}, {clause}."


def _shown(own: dict[str, str], other: dict[str, str], key: str) -> str:
    """A long text starts shortly before its difference."""
    text = own.get(key, "missing")
    pairs = enumerate(zip_longest(text, other.get(key, "")))
    start = max(0, next(index for index, (one, another) in pairs if one != another) - 60)
    return abbreviated(f"…{text[start:]}" if start else text, 160)
