"""Parsed definitions: their znode text, their stored and shown forms, and the shadow table."""

from dataclasses import replace

import pytest

from clickhouse_sim.sql.statements.parse import parse_statements
from replica.api.commands import ColumnDefinition
from replica.api.errors import ClickHouseError, IncompatibleColumns, MetadataMismatch
from replica.definition.metadata.create_statement import canonical, create_table_query, laid_out
from replica.definition.metadata.shadow_table import SHADOW, normalised
from replica.definition.metadata.table_structure import TableStructure
from replica.server.service.catalog_format import decode_definition, encode_definition

COLUMNS = "k UInt32, s Int8, v UInt32, gone UInt8, d Date"


def parsed(body):
    (definition,) = parse_statements(f"CREATE TABLE t {body}")
    return definition


def metadata_lines(definition):
    """Also check that the definition survives storage and SHOW CREATE."""
    structure = TableStructure.from_definition(definition)
    assert decode_definition(encode_definition(definition), "t.json") == definition
    (shown,) = parse_statements(laid_out(create_table_query(canonical(definition, structure))))
    assert replace(shown, settings=definition.settings) == definition
    return structure.metadata_text.splitlines()


@pytest.mark.parametrize(
    ("engine", "mode", "sign", "last"),
    [
        ("ReplicatedReplacingMergeTree('/t', 'r', v, gone)", 5, "", ["version column: v", "is_deleted column: gone"]),
        ("ReplicatedSummingMergeTree((v, s))", 2, "", ["columns to sum: v,s"]),
        ("SummingMergeTree(v)", 2, "", ["columns to sum: v"]),
        ("AggregatingMergeTree", 3, "", []),
        ("CollapsingMergeTree(s)", 1, "s", []),
        ("ReplicatedVersionedCollapsingMergeTree(s, v)", 7, "s", ["version column: v"]),
    ],
)
def test_merging_modes(engine, mode, sign, last):
    lines = metadata_lines(parsed(f"({COLUMNS}) ENGINE = {engine} ORDER BY k"))
    assert lines[4:7] == [f"mode: {mode}", f"sign column: {sign}", "primary key: k"]
    assert lines[11:] == last


def test_clauses_are_written_in_clickhouses_order():
    definition = parsed(
        f"({COLUMNS}, x Int8 TTL d, CONSTRAINT c CHECK k>0, INDEX i v TYPE set(9),"
        " PROJECTION p (SELECT k ORDER BY v)) ORDER BY k SAMPLE BY k TTL d TO VOLUME 'cold', d + INTERVAL 1 DAY"
        " SETTINGS index_granularity_bytes = 2048, storage_policy = 'tiered'"
    )
    lines = metadata_lines(definition)
    assert lines[2] == "sampling expression: k"
    assert lines[9:14] == [
        "ttl: d TO VOLUME 'cold', d + toIntervalDay(1)",
        "indices: i v TYPE set(9) GRANULARITY 1",
        "projections: p (SELECT k ORDER BY v)",
        "granularity bytes: 2048",
        "constraints: c CHECK k > 0",
    ]


def test_the_shadow_table_applies_and_validates_alter():
    table = parsed("(k Int8) ENGINE = ReplicatedMergeTree ORDER BY k SETTINGS max_log_entry_format_version = 5")
    added = ColumnDefinition("n", "Int32")
    assert normalised(table, f"ALTER TABLE {SHADOW} ADD COLUMN n INT") == replace(
        table, columns=(*table.columns, added)
    )
    with pytest.raises(ClickHouseError) as caught:
        normalised(table, f"ALTER TABLE {SHADOW} MODIFY COLUMN k String")
    assert caught.value.name == "ALTER_OF_COLUMN_IS_FORBIDDEN"


def test_a_new_replica_matches_the_znodes_of_the_first_release():
    table = parsed("(k Int8, m Int8 DEFAULT mod(k, 2)) ORDER BY (k) PARTITION BY (k % 4)")
    columns = (table.columns[0], ColumnDefinition("m", "Int8", "k % 2"))
    old = TableStructure.from_definition(replace(table, columns=columns, order_by="(k)", partition_by="(k % 4)"))
    assert "primary key: (k)\n" in old.metadata_text
    new = TableStructure.from_definition(table)
    new.check_same(old.metadata_text, old.columns_text, "/t")
    with pytest.raises(MetadataMismatch):
        new.check_same(old.metadata_text.replace("% 4", "% 5"), old.columns_text, "/t")
    with pytest.raises(IncompatibleColumns):
        new.check_same(old.metadata_text, old.columns_text.replace("% 2", "% 3"), "/t")
