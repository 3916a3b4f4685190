"""The sending side of a fetch, which the embedded build lacks (ClickHouse: DataPartsExchange.cpp, protocol 8).

The receiving side is ClickHouse's, and checks the hashes.
"""

from __future__ import annotations

import ctypes
import json
import struct
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import parse_qsl, urlencode, urlsplit
from urllib.request import ProxyHandler, build_opener

from clickhouse_cityhash import cityhash

_HASHED_BYTES = 2048
# system.parts lists a PreActive part only if the query uses _state.
# system.parts has no path for a part whose commit is pending. Such a part is in its table's first directory.
_FIND_PART = """
WITH owner AS (SELECT database, table FROM system.replicas WHERE endsWith({endpoint:String}, replica_path))
SELECT
    if(path = '', (SELECT any(data_paths[1]) FROM system.tables WHERE (database, name) IN owner) || name, path),
    part_type, toString(uuid)
FROM system.parts
WHERE name = {part:String} AND _state IN ('PreActive', 'Active', 'Outdated') AND (database, table) IN owner
FORMAT JSONCompactEachRow"""
_OPENER = build_opener(ProxyHandler({}))


class PartSender(ThreadingHTTPServer):
    """Serves the parts of the server that listens on `http_port`."""

    request_queue_size = 64  # a replica opens a connection for each slot of its fetch pool at once

    def __init__(self, port: int, http_port: int) -> None:
        super().__init__(("127.0.0.1", port), _Fetch)
        self.http_port = http_port


class _Fetch(BaseHTTPRequestHandler):
    server: PartSender

    def do_POST(self) -> None:
        request = dict(parse_qsl(urlsplit(self.path).query))
        query = urlencode({"query": _FIND_PART, "param_part": request["part"], "param_endpoint": request["endpoint"]})
        with _OPENER.open(f"http://127.0.0.1:{self.server.http_port}/?{query}") as response:
            found = json.loads(response.readline() or "null")
        if found and Path(found[0]).is_dir():
            status, body = 200, _encode_part(*found)
        else:
            status = 500
            body = f"Code: 232. DB::Exception: No part {request['part']} in table. (NO_SUCH_DATA_PART)".encode()
        self.send_response(status)
        self.send_header("Set-Cookie", "server_protocol_version=8")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def do_GET(self) -> None:
        self.do_POST()

    def log_message(self, *arguments: object) -> None:
        pass


class _Hash(ctypes.Structure):
    _fields_ = (("low", ctypes.c_uint64), ("high", ctypes.c_uint64))


# The package's Python function ignores the seed.
_city_hash = ctypes.CDLL(cityhash.__file__)._Z19CityHash128WithSeedPKcmSt4pairImmE
_city_hash.restype, _city_hash.argtypes = _Hash, [ctypes.c_char_p, ctypes.c_size_t, _Hash]


def _encode_part(path: str, part_type: str, uuid: str) -> bytes:
    folder = Path(path)
    projections = sorted(folder.glob("*.proj"))
    ttl = folder / "ttl.txt"
    fields = [
        struct.pack("<Q", sum(file.stat().st_size for file in folder.rglob("*") if file.is_file())),
        _string(ttl.read_bytes() if ttl.exists() else b"ttl format version: 1\n{}"),
        _string(part_type.encode()),
        uuid.encode(),
        struct.pack("<Q", len(projections)),
        *(_string(projection.stem.encode()) + _files(projection) for projection in projections),
        _files(folder),
    ]
    return b"".join(fields)


def _files(folder: Path) -> bytes:
    paths = [path for path in sorted(folder.iterdir()) if path.is_file()]
    fields = [struct.pack("<Q", len(paths))]
    for path in paths:
        data = path.read_bytes()
        fields += [_string(path.name.encode()), struct.pack("<Q", len(data)), data, _file_hash(data)]
    return b"".join(fields)


def _file_hash(data: bytes) -> bytes:
    state = _Hash()
    for start in range(0, len(data), _HASHED_BYTES):
        block = data[start : start + _HASHED_BYTES]
        state = _city_hash(block, len(block), state)
    return bytes(state)


def _string(data: bytes) -> bytes:
    size, prefix = len(data), bytearray()
    while size > 127:
        prefix.append(size & 127 | 128)
        size >>= 7
    return bytes(prefix) + bytes([size]) + data
