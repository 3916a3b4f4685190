"""Refuse SQL that would reach files, programs or the network.

This check gives clear errors. The engine's grants and Landlock enforce the same rule underneath it.
"""

from __future__ import annotations

import re
from functools import cache

from replica.api.errors import AccessDenied, NotImplementedInModel
from replica.definition.sql_engine.configuration import FILE_SETTINGS
from replica.definition.sql_engine.engine import connect
from replica.definition.sql_engine.syntax import Node, children, settings_of, string_of, walk

CLUSTER_FUNCTIONS = ("cluster", "clusterallreplicas")
_TABLE_FUNCTIONS = frozenset(
    (
        *("numbers", "numbers_mt", "zeros", "zeros_mt", "generate_series", "generateseries", "generaterandom"),
        *("primes", "values", "sqlstandardvalues", "format", "null", "input"),
        *("view", "viewexplain", "viewifpermitted", "merge", "dictionary"),
        *CLUSTER_FUNCTIONS,
    )
)
_NOT_MODELLED = re.compile(r"mergetree\w+|timeseries\w+|prometheus\w+|fuzz\w+|loop|eval|obfuscate|traceview")
_FUNCTIONS = re.compile(r"(?i:file|catboostEvaluate|showCertificate|getClientHTTPHeader)|(ai|AI)[A-Z]\w*")
_HIGHER_ORDER = re.compile(
    r"(array|map)(Map|Apply|Filter|Count|Exists|All|Sum|Avg|Min|Max|Product|First|Last|Fill|Split|Fold|Compact"
    r"|CumSum|Difference|TopK|BottomK|(Partial)?(Reverse)?(Sort|Fill|Split))\w*",
    re.IGNORECASE,
)
_ADVICE = "SQL cannot use files or the network. Send data with INSERT … FORMAT or `chsim insert`"
_KNOWN_SOURCES = (
    ". The supported table functions include numbers, values, format, generateRandom, view, merge and cluster"
)


def check_access(tree: Node) -> None:
    """Raise AccessDenied if a statement or expression names an external resource."""
    for node in walk(tree):
        if _NOT_MODELLED.fullmatch((name := node.get("table_function", {}).get("name", "")).lower()) and _is_built_in(
            name
        ):
            raise NotImplementedInModel(f"Table function {name} is not supported{_KNOWN_SOURCES}")
        if found := _external(node):
            known = _KNOWN_SOURCES if found.startswith("Table function") else ""
            raise AccessDenied(f"{found} is not allowed: {_ADVICE}{known}")


def is_lookup(node: Node) -> bool:
    """Return whether a node calls a function that reads a dictionary or a Join table."""
    return node["type"] == "Function" and bool(
        re.fullmatch(r"(?i)dict(Get\w*|Has|IsIn)|joinGet(OrNull)?", node["name"])
    )


def is_view_call(call: Node) -> bool:
    """Return whether a call in FROM can only be that of a parameterized view."""
    return bool(call) and call["name"].lower() not in _TABLE_FUNCTIONS and not _is_built_in(call["name"])


def _is_built_in(table_function: str) -> bool:
    return table_function.lower() in _built_in()


@cache
def _built_in() -> frozenset[str]:
    with connect() as connection:
        return frozenset(connection.query("SELECT lower(name) FROM system.table_functions").text.split())


def _external(node: Node) -> str:
    if "out_file" in node or "infile" in node:
        return "INTO OUTFILE" if "out_file" in node else "FROM INFILE"
    for key in ("table_function", "as_table_function"):
        if key in node and node[key]["name"].lower() not in _TABLE_FUNCTIONS and not is_view_call(node[key]):
            return f"Table function {node[key]['name']}"
    if node["type"] == "Function" and node["name"].lower() == "hascolumnintable" and children(node, "arguments")[3:]:
        return "hasColumnInTable with a host"
    if node["type"] == "Function" and node["name"].lower() == "viewifpermitted":
        # What follows ELSE is a table function too, but the tree does not mark it as one.
        for fallback in children(node, "arguments")[1:]:
            if fallback["type"] != "Function" or fallback["name"].lower() != "null":
                return "viewIfPermitted with anything but null(…) after ELSE"
    if (call := node.get("table_function", {})).get("name", "").lower() == "format":
        names = [
            string_of(each) or (each["type"] == "Identifier" and each["name"])
            for each in children(call, "arguments")[:1]
        ]
        if not all(name and name.lower() != "values" for name in names):  # its data may hold unchecked expressions
            return "Table function format with Values or a computed format"
    for name in called_functions(node):
        if _FUNCTIONS.fullmatch(name):
            return f"Function {name}"
    settings = settings_of(node) if node["type"] == "SetQuery" else {}
    return next((f"Setting {name}" for name in settings if name in FILE_SETTINGS), "")


def called_functions(node: Node) -> list[str]:
    """Return the functions that a node calls, including one passed by name in place of a lambda."""
    if node["type"] != "Function":
        return [node.get("func_name", "")]
    arguments = children(node, "arguments")
    passes_name = len(arguments) > 1 and _HIGHER_ORDER.fullmatch(node["name"])
    return [node["name"], arguments[0].get("name", "")] if passes_name else [node["name"]]
