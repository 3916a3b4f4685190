"""Find where a column ends, which the format does not record (`DataTypes/Serializations/`).

A column is the prefixes of all its nested types, followed by their values. So each function here reads a type's
prefix and returns the function that skips a given number of its values.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from functools import lru_cache, partial

import numpy as np

from clickhouse_sim.formats.native.aggregate_states import skip_states
from clickhouse_sim.formats.native.binary import IncorrectData, Reader
from replica.api.errors import TooDeepRecursion, UnknownType
from replica.protocol.quoting import abbreviated, unescape
from replica.schema.types.grammar import Argument, Number, Text, TypeName, parse_type_name

Skip = Callable[[int], None]

_NAMES_BY_WIDTH = {
    1: "Int8 UInt8 Bool Enum8 Nothing",
    2: "Int16 UInt16 BFloat16 Enum16 Date",
    4: "Int32 UInt32 Float32 Decimal32 Date32 DateTime Time IPv4",
    8: "Int64 UInt64 Float64 Decimal64 DateTime64 Time64",
    16: "Int128 UInt128 Decimal128 UUID IPv6 Point",
    32: "Int256 UInt256 Decimal256",
}
_WIDTHS = {name: width for width, names in _NAMES_BY_WIDTH.items() for name in names.split()}
_ALIASES = {
    **dict.fromkeys(("Ring", "LineString", "MultiPoint"), "Array(Point)"),
    **dict.fromkeys(("Polygon", "MultiLineString"), "Array(Ring)"),
    "MultiPolygon": "Array(Polygon)",
    "Geometry": "Variant(LineString, MultiLineString, MultiPolygon, Point, Polygon, Ring, MultiPoint)",
    "SharedVariant": "String",
}
_HAS_OWN_KEYS, _HAS_SHARED_KEYS = 0x200, 0x100
_FLATTENED = 3  # a version of Dynamic and JSON
_JSON_TOKEN = re.compile(r"'(?>[^'\\]|\\.)*+'|`(?>[^`\\]|\\.)*+`|[(),]", re.DOTALL)
_TYPED_PATH = re.compile(r"\s*(?:`((?>[^`\\]|\\.)*+)`|(?!SKIP )([\w.]+)) +(\w.*)", re.DOTALL)

_parsed = lru_cache(maxsize=256)(parse_type_name)


def skip_column(reader: Reader, type_text: str, rows: int) -> None:
    """Raises UnknownType, IncorrectData, TooDeepRecursion and the reader's errors."""
    try:
        if rows:  # an empty column has no prefix either
            _open(reader, _parsed(type_text))(rows)
    except RecursionError:
        raise TooDeepRecursion("The types of a column are nested too deeply") from None


def _open(reader: Reader, data_type: Argument) -> Skip:
    if not isinstance(data_type, TypeName):
        raise UnknownType(f"Expected a type in a Native block, not {abbreviated(str(data_type.value))!r}")
    if (width := _width(data_type)) > 0:
        return lambda count: reader.skip(count * width)
    match data_type.name, data_type.arguments or ():
        case "String", ():
            return reader.skip_strings
        case "Nullable", (inner,):
            return _in_sequence([reader.skip, _open(reader, inner)])
        case "Tuple", elements:
            return _in_sequence([_open(reader, each) for each in elements] or [reader.skip])
        case "Array" | "Map" | "Nested", elements if elements:
            return partial(_skip_arrays, reader, _in_sequence([_open(reader, each) for each in elements]))
        case "LowCardinality", (TypeName("Nullable", (keys,)) | keys,):
            _version(reader, "LowCardinality", 1)
            return partial(_skip_dictionaries, reader, _open(reader, keys))
        case "SimpleAggregateFunction", (_, inner):
            return _open(reader, inner)
        case "AggregateFunction", (Text(arguments),):
            return partial(skip_states, reader, arguments)
        case "Variant", alternatives:
            return _open_variant(reader, alternatives)
        case "Dynamic", _:
            return _open_dynamic(reader)
        case "JSON", given:
            return _open_json(reader, "".join(each.value for each in given if isinstance(each, Text)))
        case name, () if name in _ALIASES:
            return _open(reader, _parsed(_ALIASES[name]))
    raise UnknownType(f"Unknown or malformed type {abbreviated(data_type.name)} in a Native block")


def _width(data_type: TypeName) -> int:
    """Return the bytes per value, or 0 if that varies."""
    match data_type.name, data_type.arguments:
        case "FixedString", (Number(size),):
            return size
        case "Decimal", (Number(digits), *_):
            return 4 << sum(digits > most for most in (9, 18, 38))
        case "QBit", (Text(arguments),) if found := re.match(r"(\w+), *(\d{1,18})", arguments):
            return 8 * _WIDTHS.get(found[1], 0) * -(-int(found[2]) // 8)  # one bit plane for each bit of an element
    return 8 if data_type.name.startswith("Interval") else _WIDTHS.get(data_type.name, 0)


def _version(reader: Reader, family: str, *known: int) -> int:
    if (version := reader.uint64()) not in known:
        raise IncorrectData(f"Unsupported serialization version {version} of {family}")
    return version


def _in_sequence(streams: Sequence[Skip]) -> Skip:
    def skip(count: int) -> None:
        for stream in streams:
            stream(count)

    return skip


def _skip_arrays(reader: Reader, elements: Skip, count: int) -> None:
    if count:
        ends = np.frombuffer(reader.read(8 * count), "<u8")
        if (ends[1:] < ends[:-1]).any():
            raise IncorrectData("The offsets of an array column decrease")
        elements(int(ends[-1]))


def _skip_dictionaries(reader: Reader, keys: Skip, count: int) -> None:
    while count:
        flags = reader.uint64()
        if flags & 0xFF > 3 or flags & (_HAS_OWN_KEYS | _HAS_SHARED_KEYS) != _HAS_OWN_KEYS:
            raise IncorrectData(f"Invalid index type {flags:#x} of a LowCardinality column")
        keys(reader.uint64())
        if not 0 < (rows := reader.uint64()) <= count:
            raise IncorrectData(f"A LowCardinality column has {rows} indexes for {count} values")
        reader.skip(rows << (flags & 0xFF))
        count -= rows


def _skip_alternatives(reader: Reader, alternatives: Sequence[Skip], null: int, count: int) -> None:
    """Each row has the number of its alternative, or `null`."""
    index_type = np.min_scalar_type(null).newbyteorder("<")
    indexes = np.frombuffer(reader.read(count * index_type.itemsize), index_type)
    for index, rows in zip(*np.unique(indexes[indexes != null], return_counts=True), strict=True):
        if index >= len(alternatives):
            raise IncorrectData(f"Invalid discriminator {index} in a column with {len(alternatives)} types")
        alternatives[index](int(rows))


def _open_variant(reader: Reader, alternatives: Sequence[Argument]) -> Skip:
    _version(reader, "Variant", 0)
    return partial(_skip_alternatives, reader, [_open(reader, each) for each in alternatives], 0xFF)


def _open_dynamic(reader: Reader) -> Skip:
    if (version := _version(reader, "Dynamic", 1, 2, _FLATTENED)) == 1:
        reader.varint()  # max_types
    names = [reader.string() for _ in range(reader.varint())]
    if version == _FLATTENED:
        return partial(_skip_alternatives, reader, [_open(reader, _parsed(name)) for name in names], len(names))
    return _open_variant(reader, [_parsed(name) for name in sorted([*names, "SharedVariant"])])


def _open_json(reader: Reader, arguments: str) -> Skip:
    if (version := _version(reader, "JSON", 0, 1, 2, _FLATTENED)) == 1:
        return reader.skip_strings
    if version == 0:
        reader.varint()  # max_dynamic_paths
    reader.skip_strings(dynamic_paths := reader.varint())
    streams = [_open(reader, _parsed(type_text)) for _, type_text in sorted(_typed_paths(arguments))]
    streams += [_open_dynamic(reader) for _ in range(dynamic_paths)]
    if version != _FLATTENED:
        streams.append(_open(reader, _parsed("Map(String, String)")))  # all other paths
    return _in_sequence(streams)


def _typed_paths(arguments: str) -> list[tuple[str, str]]:
    """Return the `path Type` pairs among the arguments of JSON."""
    paths, start, depth = [], 0, 0
    for token in _JSON_TOKEN.finditer(f"{arguments},"):
        depth += (token[0] == "(") - (token[0] == ")")
        if token[0] == "," and not depth:
            if found := _TYPED_PATH.fullmatch(arguments, start, token.start()):
                paths.append((found[2] or unescape(found[1]), found[3]))
            start = token.end()
    return paths
