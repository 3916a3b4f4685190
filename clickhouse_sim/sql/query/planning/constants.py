"""Evaluate the arguments that determine what a query reads: names of tables, and paths of system.zookeeper."""

from __future__ import annotations

import json
from collections.abc import Iterable
from dataclasses import dataclass, replace

from clickhouse_sim.sql.query.distributed.gathering import Stage
from clickhouse_sim.sql.query.sources.sources import Source
from clickhouse_sim.sql.query.sources.znode_paths import ZOOKEEPER, path_expressions
from clickhouse_sim.sql.session.context import Context
from clickhouse_sim.sql.text.references import Reference
from replica.api.errors import ClickHouseError, NotImplementedInModel
from replica.definition.sql_engine.syntax import Node, children, parse, string_of, to_sql


@dataclass(frozen=True, slots=True)
class Constants:
    context: Context
    source: Source
    stage: Stage

    def name(self, expression: Node) -> str:
        """Evaluate an argument that names a table. Raises NotImplementedInModel."""
        if (text := string_of(expression)) is not None:
            return text
        try:
            return self._values(f"SELECT {to_sql(expression)}")[0]
        except ClickHouseError as error:
            raise NotImplementedInModel(
                f"Cannot compute the name {to_sql(expression)} by itself: write it as a string. {error.message}"
            ) from None

    def znode_paths(self, references: Iterable[Reference]) -> list[str]:
        """Return the paths that the references to system.zookeeper select."""
        paths: list[str] = []
        for reference in (candidate for candidate in references if candidate.name == ZOOKEEPER):
            constants = ", ".join(map(to_sql, children(reference.select, "with")))
            for value in path_expressions(reference):
                if (path := string_of(value)) is not None:
                    paths.append(path)
                else:
                    select = f"SELECT {'* FROM ' if value['type'] == 'Subquery' else ''}{to_sql(value)}"
                    paths += self._values(f"WITH {constants} {select}" if constants else select)
        return paths

    def _values(self, select: str) -> list[str]:
        context = replace(self.context, settings={})
        with self.stage(parse(select), context, self.source) as (connection, sql):
            lines = connection.query(sql, "JSONCompactEachRow").text.split("\n")[:-1]
        values = (json.loads(line)[0] for line in lines)
        return [str(item) for value in values for item in (value if isinstance(value, list) else [value])]
