"""Avoid calls of the SQL engine, which would take most of a seed's time. None of this changes a result.

The workload's views and mutations are pure functions of their rows, and the same blocks recur in every seed.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from contextlib import AbstractContextManager
from unittest.mock import patch

import pyarrow as pa

from clickhouse_sim.sql.query.view_select import ViewEngine
from replica.api.errors import ClickHouseError
from replica.definition.expression import defaults
from tests.support.one_url import QuickConnection

_ROUTE = re.compile(r"(?<=clusterAllReplicas\(')\w+(?=', )")


def _remembered(function: Callable) -> Callable:
    """Remember results and errors. An error is created again, since its traceback would keep a world alive."""
    answers: dict[str, tuple[object, tuple[type[ClickHouseError], str] | None]] = {}

    def describe(value: object) -> object:
        return (value.schema.types, value.to_pydict()) if isinstance(value, pa.Table) else value

    def call(*arguments, **named):
        key = repr(([*map(describe, arguments)], {name: describe(value) for name, value in named.items()}))
        if key not in answers:
            try:
                answers[key] = function(*arguments, **named), None
            except ClickHouseError as error:
                answers[key] = None, (type(error), error.message)
        result, failure = answers[key]
        if failure:
            raise failure[0](failure[1])
        return result

    return call


class RememberingViews(ViewEngine):
    select = staticmethod(_remembered(ViewEngine().select))


_evaluate = _remembered(defaults.evaluate_in_engine)


def remembered_mutations() -> AbstractContextManager:
    """A failing mutation evaluates the same part at each of its hundreds of attempts."""
    return patch.object(defaults, "evaluate_in_engine", _evaluate)


class QuickRoutes(QuickConnection):
    """Also answers for the cluster of a Replicated database, while that lists the same servers as `default`."""

    def query(self, select, settings=None):
        if (route := _ROUTE.search(select)) and route[0] != "default":
            rows = super().query("SELECT cluster, host_name FROM system.clusters ORDER BY shard_num, replica_num")
            hosts = [[row["host_name"] for row in rows if row["cluster"] == name] for name in (route[0], "default")]
            if hosts[0] == hosts[1]:
                select = _ROUTE.sub("default", select)
        return super().query(select, settings)
