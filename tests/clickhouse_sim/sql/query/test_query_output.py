"""Streamed binary results, and viewIfPermitted."""

import pytest

from clickhouse_sim.sql.query.results.result import QueryResult
from clickhouse_sim.sql.query.sources.sources import GivenSource
from clickhouse_sim.sql.session.context import Context
from replica.api.errors import AccessDenied
from replica.definition.sql_engine.engine import connect
from replica.definition.sql_engine.guard import check_access
from replica.definition.sql_engine.syntax import parse
from tests.support.cli_cluster import CliCluster

BINARY_TYPES = {"output_format_binary_encode_types_in_binary_format": "1"}


@pytest.mark.parametrize("rows", [0, 5])
@pytest.mark.parametrize(
    ("format", "settings", "is_streamed"),
    [
        ("RowBinary", {}, True),
        ("RowBinaryWithNames", BINARY_TYPES, True),
        ("RowBinaryWithNamesAndTypes", {}, True),
        ("RowBinaryWithNamesAndTypes", BINARY_TYPES, False),
    ],
)
def test_a_streamed_binary_result_has_one_header(format, settings, is_streamed, rows):
    sql = f"SELECT number AS `a\\nb`, [toString(number)] AS {'x' * 200} FROM numbers({rows})"
    result = QueryResult(sql, Context(settings={**settings, "max_block_size": "2"}), GivenSource({}))
    chunks = [output.data for output in result.formatted(format) if output.data]
    with connect() as connection:
        connection.set(settings)
        assert b"".join(chunks) == connection.query(sql, format).data
    assert (len(chunks) > 1) == (is_streamed and rows > 0)


def test_the_suggestions_of_clickhouse_client():
    """The query has the form and the tables of the one in `Client/Suggest.cpp`."""
    named = "functions table_engines formats table_functions data_type_families merge_tree_settings settings"
    columns = {
        **dict.fromkeys(f"{named} databases tables dictionaries columns".split(), "name"),
        "keywords": "keyword",
        "clusters": "cluster",
        "macros": "macro",
        "storage_policies": "policy_name",
    }
    views = [
        f"SELECT DISTINCT {column} FROM system.{table} LIMIT 10000 ELSE null('{column} String')"
        for table, column in columns.items()
    ]
    views.append(
        "SELECT concat(f.name, c.name) AS x FROM system.functions AS f "
        "CROSS JOIN system.aggregate_function_combinators AS c WHERE is_aggregate ELSE null('x String')"
    )
    union = " UNION ALL ".join(f"SELECT * FROM viewIfPermitted({each})" for each in views)
    with CliCluster(1) as cluster:
        cluster.sql("CREATE TABLE my_table (my_column UInt8) ENGINE = MergeTree ORDER BY ()")
        rows = cluster.sql(rf"SELECT DISTINCT arrayJoin(extractAll(name, '\\w{{2,}}')) FROM ({union})")
    expected = {"my_table", "my_column", "replica", "uniqIf", "max_threads", "index_granularity", "PREWHERE"}
    assert expected <= {word for (word,) in rows}


@pytest.mark.parametrize(
    "arguments",
    [
        "SELECT * FROM file('f') ELSE null('a String')",
        "SELECT file('f') AS a ELSE null('a String')",
        "SELECT '' AS a ELSE null(file('f'))",
        "SELECT '' AS a ELSE merge('system', '.*')",
        "SELECT '' AS a ELSE format(Values, 'a String', $$(file('f'))$$)",
        "SELECT '' AS a ELSE cluster(default, system.one)",
    ],
)
def test_view_if_permitted_is_guarded(arguments):
    with pytest.raises(AccessDenied):
        check_access(parse(f"SELECT * FROM viewIfPermitted({arguments})"))
