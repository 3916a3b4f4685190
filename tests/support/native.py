"""Sample columns of every type, and a native client that can send any bytes."""

import socket
from contextlib import suppress

from clickhouse_sim.formats.native.binary import Reader, strings, varints
from clickhouse_sim.formats.native.block import Block, EncodedColumn, read_block

REVISION = 54429
HELLO = varints(0) + strings("test") + varints(1, 1, REVISION) + strings("", "", "")
CANCEL, PING = varints(3), varints(4)

_JSON = (
    """concat('{"a":', number, ',"b c":"x","l":[{"z":1}],"p', number % 5, '":', if(number % 2, '"t"', '2'), '}')"""
)
_MIXED = "[number::Dynamic, 'a'::Dynamic, [1]::Array(UInt8)::Dynamic, NULL][number % 4 + 1]"
_RING = "arrayMap(x -> (x, 1), range(number % 3))"
_VALUES = {
    **{f"{sign}Int{bits}": "number" for sign in ("", "U") for bits in (8, 16, 32, 64, 128, 256)},
    **{f"Decimal({digits}, 2)": "number" for digits in (9, 10, 18, 19, 38, 39)},
    **dict.fromkeys(("Float32", "Float64", "BFloat16", "Bool", "Date", "Date32", "IPv4", "Time"), "number"),
    **dict.fromkeys(("DateTime('Asia/Tokyo')", "DateTime64(3, 'UTC')", "Time64(3)", "IntervalDay"), "number"),
    "SimpleAggregateFunction(max, UInt32)": "number",
    "UUID": "reinterpretAsUUID(number)",
    "IPv6": "'::1'",
    "Enum8('a, (' = 0, 'b\\'' = 1)": "number % 2",
    "Enum16('a' = 1000)": "'a'",
    "String": "repeat('x', if(number = 150, 20000, number))",
    "FixedString(5)": "toString(number)",
    "Nullable(String)": "if(number % 2, NULL, 'a')",
    "LowCardinality(String)": "number",
    "LowCardinality(Nullable(String))": "if(number % 2, NULL, 'a')",
    "Array(Array(LowCardinality(String)))": "arrayMap(x -> range(x), range(number % 4))",
    "Map(LowCardinality(String), Array(Nullable(UInt8)))": "map('k', [NULL, 1])",
    "Tuple(a UInt8, `b c` LowCardinality(String))": "(1, 'a')",
    "Tuple()": "tuple()",
    "Point": "(number, 1)",
    **dict.fromkeys(("Ring", "LineString", "MultiPoint"), _RING),
    **dict.fromkeys(("Polygon", "MultiLineString"), f"[{_RING}]"),
    "MultiPolygon": f"[[{_RING}]]",
    "Geometry": f"[{_RING}::MultiPoint::Geometry, (1, 2)::Point::Geometry, [{_RING}]::Polygon::Geometry][number % 4]",
    **dict.fromkeys(("Variant(Array(UInt8), String, UInt64)", "Dynamic", "Dynamic(max_types=1)"), _MIXED),
    **dict.fromkeys(("JSON", "JSON(max_dynamic_paths=2, a Decimal(9, 2), `b c` String, SKIP p1)"), _JSON),
    "QBit(Float32, 9)": "range(9)::Array(Float32)",
    "AggregateFunction(uniq, UInt64)": "arrayReduce('uniqState', range(number))",
    "Array(AggregateFunction(max, String))": "[arrayReduce('maxState', [toString(number)])]",
}
SAMPLES = {type_text: f"CAST({value} AS {type_text})" for type_text, value in _VALUES.items()}
"""For each type, an expression of `number`."""


def data_packet(block):
    return varints(2) + strings("") + block.encoded(REVISION)


END_OF_DATA = data_packet(Block())


def query_packets(sql):
    settings = strings("async_insert") + varints(0) + strings("0", "")
    return varints(1) + strings("") + varints(0) + settings + varints(2, 0) + strings(sql) + END_OF_DATA


def text_block(*values, name="s"):
    return Block((EncodedColumn(name, "String", strings(*values)),), len(values))


class RawNativeClient:
    def __init__(self, port):
        self.socket = socket.create_connection(("127.0.0.1", port), timeout=120)
        self.reader = Reader(iter(lambda: self.socket.recv(2**16), b""))

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.socket.close()

    def send(self, *packets):
        self.socket.sendall(b"".join(packets))

    def exchange(self, *packets):
        """Send the last packets, and return everything that the server sends until it closes the connection."""
        self.send(*packets)
        with suppress(OSError):  # the server may have closed first
            self.socket.shutdown(socket.SHUT_WR)
        return list(self.responses())

    def responses(self):
        """Yield blocks, error codes, "pong" and "end"."""
        reader = self.reader
        while not reader.at_end():
            kind = reader.varint()
            if kind == 1:
                reader.string()
                yield read_block(reader, REVISION)
            elif kind in (4, 5):
                yield "pong" if kind == 4 else "end"
            else:
                if kind == 2:
                    yield int.from_bytes(reader.read(4), "little")
                for field in {0: "snnnssn", 2: "sssn", 3: "nnnnn", 6: "nnnnnn"}[kind]:
                    reader.string() if field == "s" else reader.varint()
