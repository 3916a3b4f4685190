"""Turn the CREATE statements of all servers into definitions that can be compared between runs."""

from __future__ import annotations

import json
from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from functools import lru_cache

from clickhouse_sim.sql.text.references import references
from clickhouse_sim.verify.history.tables import Definition, Definitions, Tables
from clickhouse_sim.verify.statements.description import engines_in
from replica.api.errors import ClickHouseError
from replica.definition.metadata.releases import OLDEST, table_defaults
from replica.definition.sql_engine.syntax import Node, children, copied, parse, settings_of, string_of, walk

_PATH_ARGUMENTS = 2  # the ZooKeeper path and the replica's name


def definitions_in(statements: Iterable[str]) -> Definitions:
    """Take the statement of each table on each server. An inner table is part of its view's definition."""
    found: dict[str, Counter[Definition]] = defaultdict(Counter)
    for definition in filter(None, map(_definition, statements)):
        if not definition.name.partition(".")[2].startswith(".inner"):
            found[definition.name][definition] += 1
    return dict(found)


def with_definitions(tables: Tables, statements: Mapping[str, Sequence[str]]) -> Tables:
    """Add the definitions and the objects. `statements` are the CREATE statements of each server."""
    definitions = definitions_in(sql for each in statements.values() for sql in each)
    objects = {}
    for server, created in statements.items():
        others = {each.name: each for each in filter(None, map(_other_object, created))}
        objects[server] = {name: next(iter(each)) for name, each in definitions_in(created).items()} | others
    return replace(tables, definitions=definitions, objects=objects)


@lru_cache(maxsize=1024)
def _other_object(sql: str) -> Definition | None:
    """Return the definition of a function or a database."""
    try:
        tree = parse(sql) if sql else {}
    except ClickHouseError:
        return None
    if "function_name" in tree:
        return Definition(f"function {tree['function_name']['name']}", sql, sql)
    if tree.get("database") and not tree.get("table"):
        return Definition(f"database {tree['database']}", sql, sql)
    return None


def as_in_current_release(found: Definitions, *usual: Definitions) -> Definitions:
    """Take the definitions of a run with the oldest defaults, which the model writes into each new table.

    Replace each by the first of the `usual` ones that differs from it only in those settings.
    """
    replaced: dict[str, Counter[Definition]] = defaultdict(Counter)
    for name, definitions in found.items():
        known = [definition for each in usual for definition in each.get(name, ())]
        for definition, servers in definitions.items():
            alike = (
                each for each in known if _without_release_settings(each) == _without_release_settings(definition)
            )
            replaced[name][next(alike, definition)] += servers
    return dict(replaced)


def _without_release_settings(definition: Definition) -> Node:
    tree: Node = json.loads(definition.tree)
    names = table_defaults(OLDEST, is_replicated=True)
    for storage in [node for node in walk(tree) if node["type"] == "Storage"]:
        settings = settings_of(storage.pop("settings", None))
        storage["other_settings"] = sorted(pair for pair in settings.items() if pair[0] not in names)
    return tree


@lru_cache(maxsize=1024)
def _definition(sql: str) -> Definition | None:
    """Return None for a function, a system table, and a syntax that only an old release has."""
    try:
        tree = copied(parse(sql)) if sql else {}
    except ClickHouseError:
        return None
    if not tree.get("table"):
        return None
    database, engines = tree.get("database", ""), engines_in(tree)
    for engine in engines:
        if engine["name"].startswith(("Replicated", "Shared")):  # each attempt may choose another path
            arguments = children(engine, "arguments")
            paths = sum(string_of(argument) is not None for argument in arguments[:_PATH_ARGUMENTS])
            engine["arguments"] = {"type": "ExpressionList", "children": arguments[paths:]}
    name, source, target = f"{database}.{tree['table']}", "", ""
    if tree.get("is_materialized_view") and "refresh_strategy" not in tree:
        source = next((str(reference.name) for reference in references(tree["select"], database)), "")
        target = next(filter(None, map(_target, tree.get("targets", {}).get("targets", ()))), name)
    keys = (node["order_by"] for node in walk(tree) if node["type"] == "Storage" and "order_by" in node)
    key = tuple(node["name"] for order_by in keys for node in walk(order_by) if node["type"] == "Identifier")
    engine_name = engines[0]["name"] if engines else ""
    is_grouped = any("group_by" in node or node.get("group_by_all") for node in walk(tree))
    return Definition(name, json.dumps(tree, sort_keys=True), sql, engine_name, key, source, target, is_grouped)


def _target(node: Node) -> str:
    return f"{node['table_database']}.{node['table_name']}" if node.get("table_name") else ""
