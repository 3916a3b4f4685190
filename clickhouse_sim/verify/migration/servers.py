"""Find what the files show about the servers that they run on: how many, their cluster names and their macros."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence

from clickhouse_sim.verify.migration.files import FileStatement
from clickhouse_sim.verify.migration.names import named
from clickhouse_sim.verify.options import Options
from clickhouse_sim.verify.statements.description import constant, engines_in
from replica.definition.sql_engine.syntax import Node, children, walk
from replica.protocol.macros import macro_names


def is_unstated(options: Options) -> bool:
    """Return True if no option says how many servers production has."""
    is_stated = options.replicas or (options.shards or 1) > 1 or options.clickhouse_config or options.against
    return not is_stated and options.deployment == "default"


def shows_replicas(
    schema: Sequence[FileStatement], history: Sequence[FileStatement], new: Sequence[FileStatement]
) -> bool:
    """Return True if the files are written for several servers with databases of their own.

    Otherwise production is one server, or spreads DDL by itself, as Cloud does. So does one whose history has
    replicated tables without any ON CLUSTER.
    """
    statements = [*schema, *history, *new]
    if any(tree.get("cluster") for tree in _trees(statements, "cluster")):
        return True
    return has_replicated_engine([*schema, *new]) and not has_replicated_engine(history)


def last_cluster(statements: Sequence[FileStatement]) -> str:
    """Return the name in the last ON CLUSTER, or an empty string."""
    return next((str(tree["cluster"]) for tree in _trees(reversed(statements), "cluster") if tree.get("cluster")), "")


def clusters_of(history: Sequence[FileStatement], needed: Iterable[FileStatement]) -> list[str]:
    """Return the clusters that the `needed` statements name, as far as the history shows that they exist."""
    names = {name for tree in _trees(needed) for name in _clusters(tree) if "{" not in name}
    return sorted(name for name in names if any(name in _clusters(tree) for tree in _trees(history, name.lower())))


def macros_of(statements: Iterable[FileStatement]) -> list[str]:
    """Return the macros in the names of clusters, and in the paths of replicated tables and databases."""
    texts = []
    for tree in _trees(statements, "{"):
        texts += _clusters(tree)
        for engine in engines_in(tree):
            if engine["name"].endswith(("MergeTree", "Replicated")):
                texts += filter(None, (constant(argument, "") for argument in children(engine, "arguments")[:3]))
    return list(dict.fromkeys(name for text in texts for name in macro_names(text)))


def has_replicated_engine(statements: Iterable[FileStatement]) -> bool:
    engines = (engine for tree in _trees(statements, "replicated") for engine in engines_in(tree))
    return any(engine["name"].startswith("Replicated") for engine in engines)


def _clusters(tree: Node) -> list[str]:
    calls = [engine for engine in engines_in(tree) if engine["name"] == "Distributed"]
    functions = (node["table_function"] for node in walk(tree) if "table_function" in node)
    calls += (call for call in functions if call.get("name", "").lower().startswith("cluster"))
    names = [constant(argument, "") for call in calls for argument in children(call, "arguments")[:1]]
    return [name for name in (tree.get("cluster"), *names) if name]


def _trees(statements: Iterable[FileStatement], word: str = "") -> Iterator[Node]:
    """Yield the trees of the statements whose text has the word. The others need not be parsed."""
    for statement in statements:
        if word in statement.text.sql.lower() and (description := named(statement.text.sql).statement):
            yield description.tree
