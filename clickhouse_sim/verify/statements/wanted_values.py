"""Work out which values of a table's columns suit the expressions that read them.

This is a guess, and the server has the last word: a row may still be refused, or miss a view.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from dataclasses import astuple, replace

from clickhouse_sim.verify.statements.typical_values import ANY, Between, Length, Moment, Wanted
from replica.definition.sql_engine.syntax import Node, children, name_parts, string_of, walk
from replica.schema.types.grammar import TypeName

Names = Sequence[tuple[str, Node]]
"""Aliases and computed columns with their expressions, those of the last view of a chain first."""

_TICKS = {"fromUnixTimestamp64Milli": 10**3, "fromUnixTimestamp64Micro": 10**6, "fromUnixTimestamp64Nano": 10**9}
_READS_TIME = ("toDate", "toStartOf", "toYYYY", "toMonday", "fromUnixTimestamp", "FROM_UNIXTIME", "parseDateTime")
_PARSES = ("toUUID", "toIPv4", "toIPv6", "toInt", "toUInt", "toFloat")
_READS_JSON = ("JSONExtract", "JSONHas", "simpleJSON", "visitParam")
_MOST_ELEMENTS = 10_000
_MIRRORED = {"less": "greater", "lessOrEquals": "greaterOrEquals"}
_MIRRORED |= {right: left for left, right in _MIRRORED.items()}


class WantedValues:
    """Collects the `values` for some of the `columns`. A later demand replaces an earlier one that it contradicts."""

    def __init__(self, columns: Collection[str], values: dict[str, Wanted] | None = None) -> None:
        self._columns = columns
        self.values = dict(values or {})

    def suit_conversions(self, tree: Node, names: Names) -> None:
        """Want times where a definition reads a time, and strings that its conversions can parse."""
        for node in walk(tree):
            if node["type"] == "Function" and (arguments := children(node, "arguments")):
                if node["name"].startswith(_READS_TIME):
                    self._want(arguments[0], Moment(_TICKS.get(node["name"], 1)), names)
                elif node["name"].startswith(_PARSES) and not node["name"].startswith("toInterval"):
                    parsed = TypeName(node["name"].removeprefix("to").partition("Or")[0])
                    self._want(arguments[0], parsed, names)
        for ttl in _deleting_ttls(tree):
            # A TTL that adds nothing names the time of the deletion itself.
            if not any(node.get("name", "").startswith(("plus", "add", "dateAdd")) for node in walk(ttl)):
                self._want(ttl, Moment(is_future=True), names)

    def satisfy(self, condition: Node, names: Names) -> None:
        """Want the constants that make a condition true. Of alternatives, take the first."""
        if condition["type"] == "Identifier":
            if found := _expression_of(condition, names):
                self.satisfy(*found)
            else:
                self._want(condition, 1, names)
        if condition["type"] != "Function" or not (arguments := children(condition, "arguments")):
            return
        match condition["name"], arguments:
            case "and", _:
                for each in arguments:
                    self.satisfy(each, names)
            case "or", [first, *_]:
                self.satisfy(first, names)
            case "not", [{"type": "Identifier"} as flag]:
                self._want(flag, 0, names)
            case "isNull", [operand]:
                self._want(operand, None, names)
            case "empty", [operand]:
                self._want(operand, "", names)
            case "notEmpty" | "isNotNull", [operand]:
                self._want(operand, ANY, names)
            case "isValidJSON", [operand]:
                self._want(operand, {"key": ANY}, names)
            case "arrayAll" | "arrayExists", [{"name": "lambda"} as function, array]:
                parameters, body = children(function, "arguments")
                element = call("arrayElement", array)
                self.satisfy(body, [*((each["name"], element) for each in children(parameters, "arguments")), *names])
            case name, _ if name.startswith(_READS_JSON):
                self._want(condition, ANY, names)
            case name, [left, right] if (constant := _constant(right, names)) is not None:
                self._compare(name, left, constant, names)
            case name, [left, right] if (constant := _constant(left, names)) is not None:
                if name == "has" and isinstance(constant, list):
                    name = "in"
                self._compare(_MIRRORED.get(name, name), right, constant, names)

    def _compare(self, function: str, operand: Node, constant: Wanted, names: Names) -> None:
        wanted: Wanted
        match function, constant:
            case "in" | "globalIn", [first, *_]:
                wanted = first
            case "equals" | "in" | "globalIn" | "startsWith" | "endsWith" | "hasAny" | "hasAll" | "hasToken", _:
                wanted = constant
            case "like" | "ilike", str(pattern):
                wanted = pattern.replace("%", "").replace("\\", "")
            case "has", _:
                wanted = [constant]
            case "mapContains" | "mapContainsKey", str(key):
                wanted = {key: ANY}
            case "notEquals", _:
                wanted = ANY
            case "greater" | "greaterOrEquals", (int() | float()) as bound:
                wanted = Between(low=bound + (function == "greater"))
            case "less" | "lessOrEquals", (int() | float()) as bound:
                wanted = Between(high=bound - (function == "less"))
            case _:
                return
        self._want(operand, wanted, names)

    def _want(self, expression: Node, wanted: Wanted, names: Names) -> None:
        """Pass a demand on an expression down to the column that it reads. Most functions are taken to keep it."""
        if expression["type"] == "Identifier":
            if found := _expression_of(expression, names):
                self._want(found[0], wanted, found[1])
            else:
                self._want_column(name_parts(expression), wanted)
        if expression["type"] != "Function" or not (arguments := children(expression, "arguments")):
            return
        function, constants = expression["name"], [_constant(each, names) for each in arguments[1:]]
        match function, constants, wanted:
            case "arrayElement", [str(key)], _:
                wanted = {key: wanted}
            case "arrayElement", _, _:
                wanted = [wanted]
            case "mapKeys", _, [str(key), *_]:
                wanted = {key: ANY}
            case "divide" | "intDiv", [(int() | float()) as divisor], Moment() as moment:
                wanted = replace(moment, per_second=moment.per_second * divisor)
            case "multiply", [(int() | float()) as factor], Moment() as moment if factor:
                wanted = replace(moment, per_second=moment.per_second / factor)
            case _, _, Moment() as moment if function in _TICKS:
                wanted = replace(moment, per_second=_TICKS[function])
            case _, _, Moment() as moment if function.startswith("toUUID"):
                wanted = replace(moment, is_uuid=True)
            case "length", _, _:
                wanted = Length(wanted) if isinstance(wanted, int) and wanted <= _MOST_ELEMENTS else ANY
            case "if" | "multiIf", _, _:
                self._want_branch(arguments, wanted, names)
                return
            case _ if function.startswith(_READS_JSON):
                keys = constants[:-1] if function == "JSONExtract" else constants  # which ends with a type
                for step in reversed(keys):
                    wanted = {step: wanted} if isinstance(step, str) else [wanted]
        self._want(arguments[0], wanted, names)

    def _want_branch(self, arguments: Sequence[Node], wanted: Wanted, names: Names) -> None:
        if not isinstance(wanted, Moment | TypeName):
            self.satisfy(arguments[0], names)
        for branch in (*arguments[1::2], arguments[-1]):
            if branch["type"] != "Literal":
                self._want(branch, wanted, names)
                return

    def _want_column(self, parts: list[str], wanted: Wanted) -> None:
        """`parts` may begin with a table, and end with a path within JSON."""
        for start in range(len(parts)):
            for end in range(len(parts), start, -1):
                if (column := ".".join(parts[start:end])) in self._columns:
                    for key in reversed(parts[end:]):
                        if not key.startswith(":"):  # the type of a path
                            wanted = {key: wanted}
                    self.values[column] = _combined(self.values.get(column, ANY), wanted)
                    return


def call(function: str, *arguments: Node) -> Node:
    return {"type": "Function", "name": function, "arguments": {"type": "ExpressionList", "children": [*arguments]}}


def _combined(earlier: Wanted, later: Wanted) -> Wanted:
    if isinstance(earlier, dict) and isinstance(later, dict):
        return earlier | {key: _combined(earlier.get(key, ANY), value) for key, value in later.items()}
    if isinstance(earlier, Between) and isinstance(later, Between):
        return Between(max(earlier.low, later.low), min(earlier.high, later.high))
    if isinstance(earlier, Moment) and isinstance(later, Moment):
        return Moment(*map(max, astuple(earlier), astuple(later)))
    if isinstance(later, Between | TypeName) and (isinstance(earlier, Moment | dict) or later == ANY):
        return earlier
    return later


def _expression_of(identifier: Node, names: Names) -> tuple[Node, Names] | None:
    """Return what a name stands for, and the names that are left for that expression."""
    for at, (name, expression) in enumerate(names):
        if name in (identifier["name"], ".".join(name_parts(identifier)[1:])):
            return expression, [*names[:at], *names[at + 1 :]]
    return None


def _constant(node: Node, names: Names) -> Wanted:
    """Return None for NULL, and for anything but a constant."""
    if node["type"] == "Literal":
        return _field(node["value"])
    if node["type"] == "Identifier" and (found := _expression_of(node, names)):
        return _constant(*found)
    if node["type"] == "Function" and (arguments := children(node, "arguments")):
        if node["name"] in ("array", "tuple"):
            return [_constant(each, names) for each in arguments]
        if node["name"].startswith(("CAST", *_PARSES)) and string_of(arguments[0]) is not None:
            return _constant(arguments[0], names)
    return None


def _field(field: Node) -> Wanted:
    value = field.get("value")
    return [_field(each) for each in value] if isinstance(value, list) else value


def _deleting_ttls(tree: Node) -> Iterator[Node]:
    for node in walk(tree):
        if node["type"] == "TTLElement":
            yield node["ttl_expr"]
        elif node["type"] == "ColumnDeclaration" and "ttl" in node:
            yield node["ttl"]
