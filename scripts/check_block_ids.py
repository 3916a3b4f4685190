"""Compare computed block ids with ids that ClickHouse logged.

    scripts/check-block-ids FILE.jsonl

Each line is a test vector: an INSERT and its `ids`. `columns` and `rows` (or `rows_formula`, a Python list
expression) give the data, and `blocks` splits it. `views`, `source_id` and the token in `settings` are hashed into
the ids. `partition_by` applies to the block; with `views`, `partition_key` gives the key values of their output. A
float can be given as {"bits": HEX}, and a Variant value as {"type": NAME, "value": VALUE}.

Prints each mismatch. Exits with 1 if there is one, or 2 if the file is invalid.
"""

from __future__ import annotations

import ast
import json
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pyarrow as pa

from clickhouse_sim.inspector.block_ids import ids_of_block
from clickhouse_sim.sql.session.query_settings import insert_options
from clickhouse_sim.terminal.escaping import printable
from replica.api.commands import ColumnDefinition, CreateTable
from replica.api.errors import ClickHouseError
from replica.dedup.mode import deduplication_of
from replica.dedup.tokens import ViewStep
from replica.definition.metadata.partition_id import partition_id
from replica.definition.metadata.table_structure import TableStructure
from replica.schema.types import DataType, Kind, converted, parse_type
from replica.schema.types.containers import Tuple

Vector = dict[str, Any]

_FORMULA_NAMES = {
    each.__name__: each
    for each in (
        *(abs, bool, chr, divmod, enumerate, float, hex, int, len, list, max, min, ord, pow, range, reversed, round),
        *(sorted, str, sum, tuple, zip),
    )
}
# Through any other attribute a file could reach the interpreter.
_FORMULA_METHODS = {name for kind in (str, bytes, int, float) for name in dir(kind) if not name.startswith("_")}
_SWITCHES = ("deduplicate_insert", "insert_deduplicate")
_ALLOWED = {"allow_nullable_key": "1", "allow_floating_point_partition_key": "1"}


def main(path: str) -> int:
    """The exit status."""
    try:
        vectors = read_vectors(Path(path))
    except (OSError, ValueError) as problem:
        print(f"{path}: {problem}", file=sys.stderr)
        return 2
    matching = 0
    for number, vector in vectors.items():
        problem = mismatch(vector)
        matching += not problem
        if problem:
            print(printable(f"{vector.get('name', f'line {number}')}: {problem}"))
    print(f"{matching} of {len(vectors)} ids match")
    return 0 if matching == len(vectors) else 1


def read_vectors(path: Path) -> dict[int, Vector]:
    """By the numbers of their lines. Raises OSError, and ValueError for a file of something else."""
    vectors = {}
    for number, line in enumerate(path.read_bytes().splitlines(), start=1):
        if not line.strip():
            continue
        try:
            vectors[number] = json.loads(line)
        except (ValueError, RecursionError) as problem:
            raise ValueError(f"line {number} is not valid JSON: {problem}") from None
        if not isinstance(vectors[number], dict) or not isinstance(vectors[number].get("ids"), list):
            raise ValueError(f"line {number} is not a test vector: expected an object with columns, rows and ids")
    if not vectors:
        raise ValueError("the file contains no test vectors")
    return vectors


def mismatch(vector: Vector) -> str:
    """What is different, "" if nothing is."""
    try:
        found = ids(vector)
    except (ClickHouseError, ValueError, ArithmeticError, TypeError, LookupError, SyntaxError, NameError) as problem:
        return f"{type(problem).__name__}: {problem}"
    if sorted(set(found)) != sorted(set(vector["ids"])):
        return f"ClickHouse has {', '.join(vector['ids'])}; the model has {', '.join(found)}"
    return ""


def ids(vector: Vector) -> list[str]:
    """The ids of all blocks and partitions of the vector's INSERT, as the model has them."""
    if "insert_sql" not in vector:
        switches = {name: str(value) for name, value in vector["settings"].items() if name in _SWITCHES}
        if not deduplication_of(insert_options(switches)).enabled:
            return []
    return [found for piece in pieces(vector) for found in ids_of_piece(vector, piece)]


def pieces(vector: Vector) -> list[dict[str, Any]]:
    """Where the blocks of the INSERT begin and end, and their numbers."""
    return vector.get("blocks") or [{"begin": 0, "end": len(rows_of(vector)), "source_number": 0}]


def ids_of_piece(vector: Vector, piece: dict[str, Any]) -> list[str]:
    structure, block = structure_and_block(vector)
    rows = block.slice(piece["begin"], piece["end"] - piece["begin"])
    found = ids_of_block(
        structure,
        rows,
        piece["source_number"],
        vector["settings"].get("insert_deduplication_token", ""),
        vector.get("source_id", "empty"),
        list(views_of(vector, piece)),
    )
    given = partitions_of(vector, piece)
    if given is None:
        return [each.block_id for each in found]
    (hashed,) = found
    return [hashed.block_id.replace("all_", f"{partition}_", 1) for partition in given]


def views_of(vector: Vector, piece: dict[str, Any]) -> Iterator[ViewStep]:
    views = vector.get("views", [])
    for place, (view, number) in enumerate(views, start=1):
        yield ViewStep(view, piece.get("view_block", number) if place == len(views) else number)


def partitions_of(vector: Vector, piece: dict[str, Any]) -> list[str] | None:
    """The partitions of rows that a view made, by the values of their key; None where the block itself is stored."""
    if not vector.get("views") or not vector["partition_by"]:
        return None
    types = [parse_type(text) for text in vector["partition_key"]["types"]]
    keys = piece.get("partition_values") or vector["partition_key"]["values"]
    return [
        partition_id([(each, arrow(value, each)) for each, value in zip(types, key, strict=True)]) for key in keys
    ]


def structure_and_block(vector: Vector, order_by: str = "tuple()") -> tuple[TableStructure, pa.Table]:
    """The table whose columns are those of the inserted block, and the block."""
    rows = rows_of(vector)
    columns, arrays = [], []
    for place, (name, text) in enumerate(vector["columns"]):
        values = [row[place] for row in rows]
        data_type = as_pair(parse_type(text)) if has_leftovers(values) else parse_type(text)
        columns.append(ColumnDefinition(name, data_type.text, None))
        arrays.append(column(values, data_type))
    partition_by = "" if vector.get("views") else vector["partition_by"]
    definition = CreateTable(
        database="default",
        table="t",
        columns=tuple(columns),
        zookeeper_path="/t",
        replica_name="r",
        order_by=order_by,
        partition_by=partition_by,
        settings=_ALLOWED,
    )
    return TableStructure.from_definition(definition), pa.table(arrays, names=[each.name for each in columns])


def rows_of(vector: Vector) -> list[list[Any]]:
    if "rows" in vector:
        rows: list[list[Any]] = vector["rows"]
        return rows
    for node in ast.walk(ast.parse(vector["rows_formula"], mode="eval")):
        if isinstance(node, ast.Attribute) and node.attr not in _FORMULA_METHODS:
            raise ValueError(f"a formula can use only string and number methods, not {node.attr}")
    return list(eval(vector["rows_formula"], {"__builtins__": _FORMULA_NAMES}))


# --- values --------------------------------------------------------------------------------------------------


def column(values: list[Any], data_type: DataType) -> pa.Array:
    """Build a column. Floats pass through integers, because a Python float would quiet a Float32 signaling NaN."""
    bits = pa.array([given(value, data_type) for value in values], shape(data_type, as_bits=True))
    return bits.view(shape(data_type, as_bits=False))


def shape(data_type: DataType, as_bits: bool) -> pa.DataType:
    """Return the Arrow type for a vector's values: floats or their bit patterns, and text for other scalars."""
    data_type = data_type.value_type
    match data_type.kind:
        case Kind.FLOAT | Kind.BFLOAT:
            return pa.type_for_alias(f"uint{data_type.arrow.bit_width}") if as_bits else data_type.arrow
        case Kind.ARRAY:
            return pa.large_list(shape(data_type.nested[0], as_bits))
        case Kind.MAP:
            return pa.map_(*(shape(each, as_bits) for each in data_type.nested))
        case Kind.TUPLE | Kind.VARIANT:
            return pa.struct([(name, shape(each, as_bits)) for name, each in named(data_type)])
    return pa.large_binary()


def given(value: Any, data_type: DataType) -> Any:
    """A value of a vector in that shape."""
    data_type = data_type.value_type
    if value is None and not is_pair(data_type):
        return None
    match data_type.kind:
        case Kind.FLOAT | Kind.BFLOAT:
            return float_bits(value, data_type)
        case Kind.ARRAY:
            return [given(each, data_type.nested[0]) for each in value]
        case Kind.MAP:
            return [tuple(map(given, pair, data_type.nested)) for pair in value]
        case Kind.VARIANT:
            chosen = parse_type(value["type"])
            return {chosen.text: given(value["value"], chosen)}
        case Kind.TUPLE if is_pair(data_type):
            return pair(value, data_type)
        case Kind.TUPLE:
            return {name: given(each, own) for each, (name, own) in zip(value, named(data_type), strict=True)}
    if isinstance(value, dict):
        return bytes.fromhex(value["hex"])
    return ("true" if value else "false").encode() if isinstance(value, bool) else str(value).encode()


def named(data_type: DataType) -> list[tuple[str, DataType]]:
    names = data_type.field_names if isinstance(data_type, Tuple) else [each.text for each in data_type.nested]
    return list(zip(names, data_type.nested, strict=True))


def float_bits(value: Any, data_type: DataType) -> int:
    width = data_type.arrow.bit_width // 8
    if not isinstance(value, dict):
        return int(pa.array([float(value)], data_type.arrow).view(shape(data_type, as_bits=True))[0].as_py())
    return int.from_bytes(bytes.fromhex(value["bits"]).ljust(width, b"\0"), "big")


def arrow(value: Any, data_type: DataType) -> pa.Array:
    return converted(column([value], data_type), data_type)


# --- NULLs over a value: a client may send them, but inserts here zero the value ------------------------------

# A Nullable is its values followed by a byte for each, 1 for NULL: the bytes of a tuple of the two.
_FLAG, _VALUE = "is null", "value under it"


def has_leftovers(value: Any) -> bool:
    if isinstance(value, dict):
        return "null_over" in value
    return isinstance(value, list) and any(map(has_leftovers, value))


def as_pair(data_type: DataType) -> DataType:
    """The type with each Nullable in it as a tuple of the same bytes."""
    text = data_type.text
    if data_type.nullable and text.startswith("Nullable("):
        return parse_type(f"Tuple(`{_VALUE}` {data_type.with_nullable(False)}, `{_FLAG}` UInt8)")
    match data_type.kind:
        case Kind.ARRAY:
            return parse_type(f"Array({as_pair(data_type.nested[0])})")
        case Kind.MAP:
            return parse_type(f"Map({data_type.nested[0]}, {as_pair(data_type.nested[1])})")
        case Kind.TUPLE:
            return parse_type(f"Tuple({', '.join(str(as_pair(each)) for each in data_type.nested)})")
    return data_type


def is_pair(data_type: DataType) -> bool:
    return isinstance(data_type, Tuple) and data_type.names == (_VALUE, _FLAG)


def pair(value: Any, data_type: DataType) -> dict[str, Any]:
    inner = data_type.nested[0]
    if value is None:
        return {_VALUE: zero(inner), _FLAG: b"1"}
    if isinstance(value, dict) and "null_over" in value:
        return {_VALUE: given(value["null_over"], inner), _FLAG: b"1"}
    return {_VALUE: given(value, inner), _FLAG: b"0"}


def zero(data_type: DataType) -> Any:
    return 0 if data_type.kind in (Kind.FLOAT, Kind.BFLOAT) else data_type.default_text


if __name__ == "__main__":
    sys.exit(main(sys.argv[1]))
