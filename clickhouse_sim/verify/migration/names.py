"""Find the objects that a statement names, and the earlier statements that those objects depend on.

Names are compared without their database, since a USE in between may have changed it. That only selects more.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Sequence, Set
from dataclasses import dataclass
from functools import lru_cache
from itertools import islice

from clickhouse_sim.faults.catalog import Kind
from clickhouse_sim.sql.session.context import Context
from clickhouse_sim.sql.text.lexer import tokens
from clickhouse_sim.sql.text.references import is_lookup_call
from clickhouse_sim.sql.text.script import is_insert
from clickhouse_sim.verify.statements.description import Description, constant, describe, engines_in
from replica.api.errors import ClickHouseError
from replica.definition.sql_engine.syntax import Node, children, string_of, walk

_TABLE_ARGUMENTS = {"Distributed": 2, "Buffer": 1, "Dictionary": 0}  # the place of the table that an engine uses
# The first word of a statement that changes something, and the second if that is no table, view or dictionary.
_CHANGES = re.compile("CREATE|ALTER|DROP|RENAME|EXCHANGE|REPLACE|(AT|DE)TACH|TRUNCATE|INSERT|DELETE|UPDATE|OPTIMIZE")
_OTHER_OBJECTS = re.compile("DATABASE|FUNCTION|USER|ROLE|SETTINGS|PROFILE|QUOTA|NAMED|WORKLOAD|RESOURCE")


@dataclass(frozen=True, slots=True)
class Named:
    """`subjects` are the objects that a statement defines or changes, and `names` all that it needs.

    With `connects`, it passes rows between them, so each is affected by the others. With `names_all`, it finds tables
    by a pattern or by their database. `statement` is None if the engine has no tree of it, as for a row policy.
    """

    statement: Description | None
    subjects: Set[str]
    names: Set[str]
    connects: bool = False
    names_all: bool = False


@lru_cache(maxsize=4096)
def named(sql: str) -> Named:
    try:
        statement = describe(sql, Context())
    except ClickHouseError:
        statement = None
    if statement is None or not statement.tree:
        words = _words(sql)
        return Named(statement, words, words)
    tree, nodes = statement.tree, list(walk(statement.tree))
    subjects = {name.table for name in statement.targets if name.table}
    forwarded = [*_engine_tables(tree), *_dictionary_sources(nodes)]
    targets = (target.get("table_name", "") for target in tree.get("targets", {}).get("targets", ()))
    looked_up = (_last_part(children(node, "arguments")[0]) for node in nodes if is_lookup_call(node))
    read = (name.table for name in statement.sources)
    names = {*subjects, *read, *statement.facts.table_names, *forwarded, *targets, *looked_up}
    changes_query = any(command["command_type"] == "MODIFY_QUERY" for command in statement.alterations)
    has_pattern = any(engine["name"] == "Merge" for engine in engines_in(tree)) or any(
        node.get("table_function", {}).get("name") == "merge" for node in nodes
    )
    changes_database = statement.type in ("Drop", "Rename") and not subjects
    connects = bool(tree.get("is_materialized_view") or changes_query or forwarded)
    return Named(statement, subjects, names - {""}, connects, has_pattern or changes_database)


def is_about_table(sql: str) -> bool:
    """Return True for a statement that changes a table, a view or a dictionary. This parses nothing, and is quick."""
    first, *words = (token[0].upper() for token in islice(tokens(sql), 4))
    kind = next((word for word in words if word not in ("OR", "REPLACE")), "")
    if first == "WITH":
        return is_insert(sql)
    return bool(_CHANGES.fullmatch(first)) and not _OTHER_OBJECTS.fullmatch(kind)


def only_moves_rows(statement: Description | None) -> bool:
    """Return True for a statement that defines nothing, such as a copy, a mutation or OPTIMIZE."""
    if statement is None or statement.kind in (Kind.DDL, Kind.SESSION):
        return False
    actions = (command["command_type"] for command in statement.alterations)
    return all(
        action in ("UPDATE", "DELETE") or "PARTITION" in action or "MATERIALIZE" in action for action in actions
    )


def connected(statements: Sequence[str], to: Iterable[str]) -> list[int]:
    """Return the positions of the statements that the objects of some others depend on, or pass rows to.

    A statement is parsed only if its text has a wanted name, so a long history costs little.
    """
    seeds = [named(sql) for sql in to]
    wanted = {name for seed in seeds for name in seed.names}
    wants_all = any(seed.names_all for seed in seeds)
    chosen: set[int] = set()
    unsearched = set(wanted)
    while unsearched and not wants_all:
        searched, unsearched = unsearched, set()
        word = re.compile(rf"(?<!\w)(?:{'|'.join(map(re.escape, searched))})(?!\w)")
        for position, sql in enumerate(statements):
            if position in chosen or not (any(name in sql for name in searched) and word.search(sql)):
                continue
            found = named(sql)
            if not wanted.isdisjoint(found.names if found.connects else found.subjects):
                chosen.add(position)
                wants_all |= found.names_all
                if found.statement:  # otherwise its names are all its words
                    unsearched |= found.names - wanted
                    wanted |= found.names
    return list(range(len(statements))) if wants_all else sorted(chosen)


def _engine_tables(tree: Node) -> Iterator[str]:
    for engine in engines_in(tree):
        if (place := _TABLE_ARGUMENTS.get(engine["name"])) is not None:
            yield from map(_last_part, children(engine, "arguments")[place : place + 1])


def _dictionary_sources(nodes: Iterable[Node]) -> Iterator[str]:
    for pair in (node for node in nodes if node["type"] == "Pair"):
        if pair["first"].lower() == "table":
            yield _last_part(pair["second"])
        elif pair["first"].lower() == "query" and (query := named(string_of(pair["second"]) or "SELECT 1")).statement:
            yield from query.names


def _last_part(argument: Node) -> str:
    """Return the table of an identifier or a string such as 'db.table', or an empty text if it is computed."""
    return (constant(argument, "") or "").rpartition(".")[2]


def _words(text: str) -> set[str]:
    try:
        return {token[0].strip('`"') for token in tokens(text) if token[0][0].isalpha() or token[0][0] in '_`"'}
    except ClickHouseError:
        return set()
