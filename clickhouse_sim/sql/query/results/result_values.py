"""Fetch the result of a query as the text that `answer.py` decodes."""

from __future__ import annotations

import json

from clickhouse_sim.sql.query.results.answer import Shape
from replica.api.errors import ClickHouseError
from replica.definition.sql_engine.port import Connection
from replica.schema import DataType, Kind, parse_type
from replica.schema.types.containers import Tuple
from replica.schema.types.moments import DateTime64

LOSSLESS_JSON = {
    "date_time_output_format": "simple",
    "output_format_json_quote_64bit_integers": "0",
    "output_format_json_quote_decimals": "1",
    "output_format_json_quote_denormals": "1",
    "output_format_json_named_tuples_as_objects": "0",
    "output_format_json_map_as_array_of_tuples": "0",
    "output_format_json_validate_utf8": "0",
}
_SHAPES = {
    **dict.fromkeys((Kind.SIGNED, Kind.UNSIGNED, Kind.WIDE), "int"),
    **dict.fromkeys((Kind.FLOAT, Kind.BFLOAT), "float"),
    **dict.fromkeys((Kind.DATE, Kind.DATE32), "date"),
    **dict.fromkeys((Kind.DATETIME, Kind.DATETIME64), "datetime"),
    Kind.BOOL: "bool",
    Kind.DECIMAL: "decimal",
    Kind.UUID: "uuid",
    Kind.VARIANT: "text",
    Kind.EMPTY_TUPLE: "empty tuple",
}


def answer_text(connection: Connection, sql: str) -> bytes:
    """Run a query in a session with `LOSSLESS_JSON`, and return its result for `decode_answer`."""
    names, types, rows = connection.query(sql, "JSONCompactEachRowWithNamesAndTypes").data.split(b"\n", 2)
    shapes = [_column_shape(text) for text in json.loads(types.decode("utf-8", "surrogateescape"))]
    return b"\n".join([names, json.dumps(shapes).encode(), rows])


def _column_shape(type_text: str) -> Shape:
    try:
        return _shape(parse_type(type_text))
    except ClickHouseError:  # a type that tables cannot store, such as an interval
        return "json"


def _shape(data_type: DataType) -> Shape:
    data_type = data_type.value_type
    inner = list(map(_shape, data_type.nested))
    if data_type.kind is Kind.ARRAY:
        return ["array", inner[0]]
    if data_type.kind is Kind.MAP:
        return ["map", "json" if data_type.nested[0].value_type.nested else inner[0], inner[1]]
    if isinstance(data_type, Tuple):
        return ["tuple", data_type.names, *inner]
    if (isinstance(data_type, DateTime64) and data_type.scale > 6) or data_type.width > 16:
        return "text"  # nanoseconds and 256-bit numbers
    return _SHAPES.get(data_type.kind, "json")
