"""SQL functions: CREATE FUNCTION, and the replacement of their calls (UserDefinedSQLFunctionVisitor.cpp).

The engine never holds them, because several replicas share it.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping
from functools import cache

from clickhouse_sim.sql.query.sources.server_functions import replace_call
from clickhouse_sim.sql.servers import Servers
from replica.api.commands.entities import CreateEntities, DropEntities
from replica.api.errors import BadArguments, NumberOfArgumentsDoesntMatch, error_class
from replica.api.rows import Scan
from replica.definition.sql_engine.engine import connect
from replica.definition.sql_engine.functions import built_in_functions
from replica.definition.sql_engine.guard import called_functions
from replica.definition.sql_engine.syntax import (
    Node,
    children,
    copied,
    name_parts,
    parse,
    string_node,
    subtrees,
    to_sql,
    walk,
)

Functions = Callable[[], Mapping[str, str]]
"""Returns the CREATE statement of each function. It is called only for a statement that may need one."""

_RECURSIVE = error_class(611, "CANNOT_CREATE_RECURSIVE_FUNCTION")
_NOT_CALLS = ("engine", "codec", "statistics_desc", "index_type", "table_function", "as_table_function", "data_type")
_SYNTAX = ("lambda", "exists", "grouping", "untuple", "view", "REGEXP")


def stored_functions(servers: Servers) -> dict[str, str]:
    with servers.connect(servers.local()) as replica:
        rows = replica.scan(Scan("system", "user_defined_functions")).to_pylist()
    return {row["name"]: row["create_query"] for row in rows}


def functions_after(step: CreateEntities | DropEntities, earlier: Functions) -> Functions:
    """Return the functions that a later statement of the same script will see."""

    def functions() -> Mapping[str, str]:
        found = dict(earlier())
        for name in step.names:
            if isinstance(step, DropEntities):
                found.pop(name, None)
            elif name not in found or not step.if_not_exists:
                found[name] = f"CREATE FUNCTION f AS {step.clauses['AS']}"
        return found

    return functions if step.keyword == "FUNCTION" else earlier


def parse_function(tree: Node) -> CreateEntities:
    """Raises FUNCTION_ALREADY_EXISTS for a built-in name, CANNOT_CREATE_RECURSIVE_FUNCTION and BadArguments."""
    name, core = tree["function_name"]["name"], tree["function_core"]
    if _is_built_in(name):
        raise error_class(609, "FUNCTION_ALREADY_EXISTS")(f"The function {name} is built in: choose another name")
    if (core["type"], core.get("name")) != ("Function", "lambda"):
        raise BadArguments("The body of a function must be a lambda, as in (x) -> x + 1")
    parameters = _parameters(core)
    if len(set(parameters)) < len(children(children(core, "arguments")[0], "arguments")):
        raise BadArguments("The parameters of a function must be distinct names")
    if any(call["name"] == name for call in _calls(core)):
        raise _RECURSIVE(f"Function {name} cannot call itself")
    return CreateEntities("FUNCTION", (name,), {"AS": to_sql(core)}, tree["if_not_exists"], tree["or_replace"])


def expand_functions(tree: Node, functions: Functions) -> None:
    """Make a statement independent of the SQL functions that it calls, in place.

    As in ClickHouse, a query resolves them as lambdas, and other statements get their bodies in place of the calls.
    """
    if tree["type"] == "CreateSQLFunctionQuery" or not (names := _used_names(tree)):
        return
    names -= _lambda_names(tree)
    if not names or not (defined := functions()).keys() & names:
        return
    if tree["type"] in ("SelectWithUnionQuery", "ExplainQuery", "InsertQuery", "ObjectQuery"):
        _expand(copied(tree), defined, names, ())  # for its errors
        for select in [node for node in walk(tree) if node["type"] == "SelectQuery"]:
            _declare(select, defined, names)
    _expand(tree, defined, names - _lambda_names(tree), ())


def _lambda_names(tree: Node) -> set[str]:
    """Return the names that `WITH (x -> …) AS name` defines."""
    return {node["alias"] for node in walk(tree) if "alias" in node and node.get("name") == "lambda"}


def _used_names(tree: Node) -> set[str]:
    """Return what may name a SQL function: a call, the function of APPLY, or the first argument of arrayMap."""
    passed = {name for node in walk(tree) for name in called_functions(node)[node["type"] == "Function" :]}
    return {call["name"] for call in _calls(tree)} | {name for name in passed if name and not _is_built_in(name)}


def _declare(select: Node, defined: Mapping[str, str], names: set[str]) -> None:
    lambdas: dict[str, Node] = {}
    waiting = sorted(_used_names(select) & names)
    while waiting:
        if (name := waiting.pop()) in defined and name not in lambdas:
            lambdas[name] = {**parse(defined[name])["function_core"], "alias": name}
            waiting += sorted(_used_names(lambdas[name]))
    if lambdas:
        select["with"] = {"type": "ExpressionList", "children": [*lambdas.values(), *children(select, "with")]}


def _expand(tree: Node, defined: Mapping[str, str], names: set[str], trail: tuple[str, ...]) -> None:
    for call in reversed(list(_calls(tree))):  # arguments first
        if (name := call["name"]) not in defined or not (trail or name in names):
            continue
        if name in trail:
            raise _RECURSIVE(f"Function {name} calls itself through {trail[-1]}: replace one of them")
        core, arguments = parse(defined[name])["function_core"], children(call, "arguments")
        parameters, body = _parameters(core), children(core, "arguments")[1]
        if len(parameters) != len(arguments):
            raise NumberOfArgumentsDoesntMatch(f"Function {name} takes {len(parameters)} arguments")
        _expand(body, defined, names, (*trail, name))
        _bind(body, dict(zip(parameters, arguments, strict=True)))
        replace_call(call, body)


def _bind(node: Node, values: Mapping[str, Node]) -> None:
    """Replace names by their values. A lambda's parameter hides a name, and is renamed if a value uses it."""
    if node.get("type") == "Identifier" and name_parts(node)[0] in values:
        first, *fields = name_parts(node)
        value = copied(values[first])
        for field in fields:
            arguments = {"type": "ExpressionList", "children": [value, string_node(field)]}
            value = {"type": "Function", "name": "tupleElement", "arguments": arguments}
        replace_call(node, value)
        return
    if (node.get("type"), node.get("name")) == ("Function", "lambda"):
        used = {name_parts(n)[0] for value in values.values() for n in walk(value) if n["type"] == "Identifier"}
        present = used | {each["name"] for each in walk(node) if each["type"] == "Identifier"}
        values = dict(values)
        for name in _parameters(node):
            new = name
            while name in used and new in present:
                new += "_"
            present.add(new)
            values[name] = {"type": "Identifier", "name": new}
    for each in subtrees(node):
        _bind(each, values)


def _parameters(core: Node) -> list[str]:
    listed = children(children(core, "arguments")[0], "arguments")
    return [each["name"] for each in listed if each["type"] == "Identifier"]


def _calls(tree: Node) -> Iterator[Node]:
    """Yield the calls of functions that are not built in, outer ones first."""
    skipped: set[int] = set()
    for node in walk(tree):
        for key in node.keys() & _NOT_CALLS:
            skipped |= {id(node[key])} if key.endswith("function") else set(map(id, walk(node[key])))
        if node["type"] == "Function" and id(node) not in skipped and not _is_built_in(node["name"]):
            yield node


def _is_built_in(name: str) -> bool:
    exact, any_case, aggregate = _built_in()
    return name in exact or name.lower() in any_case or bool(aggregate.fullmatch(name))


@cache
def _built_in() -> tuple[frozenset[str], frozenset[str], re.Pattern[str]]:
    functions = built_in_functions()
    aggregates = "|".join(each.name for each in functions if each.is_aggregate)
    with connect() as connection:
        combinators = "|".join(
            connection.query("SELECT name FROM system.aggregate_function_combinators").text.split()
        )
    return (
        frozenset((*(each.name for each in functions), *_SYNTAX)),
        frozenset(each.name.lower() for each in functions if each.is_case_insensitive),
        re.compile(f"(?i:{aggregates})(?:{combinators})+"),
    )
