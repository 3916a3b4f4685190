"""Find the objects that a statement names, and the earlier statements that those objects depend on.

Names are compared without their database, since a USE in between may have changed it. That only selects more.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Sequence, Set
from dataclasses import dataclass
from fnmatch import fnmatchcase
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
_MACRO = re.compile(r"\{[^{}]*\}")


@dataclass(frozen=True, slots=True)
class Named:
    """`subjects` are the objects that a statement defines or changes, and `names` all that it needs.

    A view, a dictionary or a Distributed table passes rows from its `inputs` to its `outputs`. With `names_all`, it
    finds tables by a pattern or by their database. `path` is that of a replicated table, with `*` for each macro.
    `statement` is None if the engine has no tree of it, as for a row policy.
    """

    statement: Description | None
    subjects: Set[str]
    names: Set[str]
    inputs: Set[str] = frozenset()
    outputs: Set[str] = frozenset()
    names_all: bool = False
    path: str = ""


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
    looked_up = (_last_part(children(node, "arguments")[0]) for node in nodes if is_lookup_call(node))
    forwarded = set(_engine_tables(tree))
    inputs = {*looked_up, *forwarded, *_dictionary_sources(nodes)} - {""}
    targets = (target.get("table_name", "") for target in tree.get("targets", {}).get("targets", ()))
    outputs = {*targets, *forwarded} - {""}
    changes_query = any(command["command_type"] == "MODIFY_QUERY" for command in statement.alterations)
    if tree.get("is_materialized_view") or changes_query:
        inputs |= statement.facts.table_names - subjects
    names = {*subjects, *inputs, *outputs, *statement.facts.table_names, *(name.table for name in statement.sources)}
    has_pattern = any(engine["name"] == "Merge" for engine in engines_in(tree)) or any(
        node.get("table_function", {}).get("name") == "merge" for node in nodes
    )
    changes_database = statement.type in ("Drop", "Rename") and not subjects
    return Named(statement, subjects, names - {""}, inputs, outputs, has_pattern or changes_database, _path(tree))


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
    """Return the positions of the statements that some others depend on, or can affect.

    A change reaches all that a table's rows pass to. Each of those needs all that it is made of or gets rows from. So
    a changed view needs the table that it reads, but not that table's other views.
    """
    seeds = [named(sql) for sql in to]
    changed = {name for seed in seeds for name in (*seed.subjects, *seed.outputs)}
    wanted = {name for seed in seeds for name in seed.names}
    wanted.update(_with_path(statements, [seed.path for seed in seeds if seed.path]))
    candidates: dict[int, Named] = {}  # only these are parsed, so a long history costs little
    chosen: dict[int, Named] = {}
    searched: set[str] = set()
    sizes = None
    while sizes != (len(changed), len(wanted)):
        sizes = len(changed), len(wanted)
        candidates |= {
            position: named(statements[position]) for position in _with_word(statements, wanted - searched)
        }
        searched |= wanted
        for position, found in candidates.items():
            is_affected = not changed.isdisjoint(found.inputs | found.subjects)
            if is_affected or not wanted.isdisjoint(found.subjects | found.outputs):
                chosen[position] = found
            if position in chosen and found.statement:  # otherwise its names are all its words
                wanted |= found.names
                if is_affected:
                    changed |= found.subjects | found.outputs
    if any(found.names_all for found in (*seeds, *chosen.values())):
        return list(range(len(statements)))
    return sorted(chosen)


def _with_word(statements: Sequence[str], names: Set[str]) -> Iterator[int]:
    word = re.compile(rf"(?<!\w)(?:{'|'.join(map(re.escape, names))})(?!\w)")
    for position, sql in enumerate(statements):
        if any(name in sql for name in names) and word.search(sql):  # the first test is far quicker
            yield position


def _with_path(statements: Sequence[str], paths: Sequence[str]) -> Iterator[str]:
    """Yield the tables whose path may be one of these. A new table with that path would be their replica."""
    if not paths:
        return
    for found in (named(sql) for sql in statements if "Replicated" in sql):
        if any(fnmatchcase(found.path, path) or fnmatchcase(path, found.path) for path in paths):
            yield from found.subjects


def _engine_tables(tree: Node) -> Iterator[str]:
    for engine in engines_in(tree):
        if (place := _TABLE_ARGUMENTS.get(engine["name"])) is not None:
            yield from map(_last_part, children(engine, "arguments")[place : place + 1])


def _path(tree: Node) -> str:
    for engine in engines_in(tree):
        arguments = children(engine, "arguments") if engine["name"].startswith("Replicated") else []
        path = (string_of(arguments[0]) or "") if arguments else ""
        if path and tree.get("table") and "{uuid}" not in path:
            return _MACRO.sub("*", path.replace("{table}", tree["table"])).removeprefix("default:").rstrip("/")
    return ""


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
