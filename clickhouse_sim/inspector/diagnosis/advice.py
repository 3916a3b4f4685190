"""The remedy, risk and limiting setting for each kind of cause or finding."""

from __future__ import annotations

import tomllib
from importlib.resources import files
from typing import NamedTuple

from clickhouse_sim.inspector.sources.discovery import TableName, sql_name
from replica.protocol.quoting import string_literal

KINDS: dict[str, dict[str, str]] = tomllib.loads(files(__package__).joinpath("advice.toml").read_text("utf-8"))


class Advice(NamedTuple):
    setting: str = ""
    remedy: str = ""
    risk: str = ""


def advice(
    kind: str, table: TableName | None = None, path: str = "", replica: str = "", mutation: str = ""
) -> Advice:
    """`replica` is the one to act on, which need not be the one that waits."""
    database, name = table or ("<database>", "<table>")
    values = {
        "mutation_filter": (
            f"database = {string_literal(database)} AND table = {string_literal(name)} "
            f"AND mutation_id = {string_literal(mutation or '<id>')}"
        ),
        "table": sql_name(table) if table else "<table>",
        "path_literal": string_literal(path),
        "replica": replica,
        "replica_literal": string_literal(replica),
    }
    found = Advice(**{key: text.format(**values) for key, text in KINDS[kind].items()})
    return found._replace(risk=found.risk or "None.") if found.remedy else found
