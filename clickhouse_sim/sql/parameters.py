"""Replace `{name:Type}` placeholders with literals (ClickHouse: ReplaceQueryParameterVisitor.cpp)."""

from __future__ import annotations

import re
from collections.abc import Mapping

from clickhouse_sim.sql.script import tokens
from replica.api.errors import BadQueryParameter, UnknownQueryParameter
from replica.protocol.quoting import backquote
from replica.sql_engine.engine import connect
from replica.sql_engine.syntax import parse, walk

_SETTING_VALUE = re.compile(r"(^SET|\bSETTINGS?)\s+(\w+\s*=\s*('([^'\\]|\\.)*+'|[\w.+-]+)\s*,\s*)*\w+\s*=\s*$", re.I)


def substitute(sql: str, parameters: Mapping[str, str]) -> str:
    """Return the statement without placeholders. Raises UnknownQueryParameter and BadQueryParameter."""
    result, position = "", 0
    for token in tokens(sql) if "{" in sql else ():
        if token["parameter"]:
            result += sql[position : token.start()]
            result += _literal(token[0], parameters, is_setting=bool(_SETTING_VALUE.search(result)))
            position = token.end()
    return result + sql[position:]


def _literal(placeholder: str, parameters: Mapping[str, str], *, is_setting: bool) -> str:
    (node,) = (each for each in walk(parse(f"SELECT {placeholder}")) if each["type"] == "QueryParameter")
    name = node["name"]
    if name not in parameters:
        raise UnknownQueryParameter(f"Substitution {backquote(name)} is not set: pass or SET param_{name}")
    value = {name: parameters[name]}
    if node["param_type"].strip() == "Identifier":
        if not value[name]:
            raise BadQueryParameter(f"The Identifier parameter {name} is empty")
        return backquote(value[name])
    with connect() as connection:
        if is_setting:  # the grammar allows only a plain literal there
            return connection.query(f"SELECT toString({placeholder})", "Values", value).text[1:-1]
        select = connection.query(f"EXPLAIN SYNTAX oneline = 1 SELECT {placeholder}", "RawBLOB", value).text
    return f" {select.removeprefix('SELECT ').removesuffix(' FROM system.one')} "
