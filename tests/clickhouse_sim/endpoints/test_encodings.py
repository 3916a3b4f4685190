"""Compressed bodies, checked against other implementations."""

import bz2
import gzip
import io
import lzma
import zlib
from functools import partial

import lz4.frame
import pyarrow as pa
import pytest

from benchmarks.clickhouse_server import ClickHouseServer
from clickhouse_sim.endpoints.compressed_blocks import compress_blocks, decompress_blocks
from clickhouse_sim.endpoints.http.encodings import ENCODINGS, decoded, encoded, preferred_encoding
from clickhouse_sim.formats.chunked_file import CHUNK_BYTES, as_file
from replica.api.errors import CannotDecompress, CannotReadAllData, ChecksumDoesntMatch
from tests.support.http_cluster import HttpReplica

DATA = b"".join(b"%d\n" % number for number in range(100))
MODULES = {"gzip": gzip, "deflate": zlib, "xz": lzma, "bz2": bz2, "lz4": lz4.frame}
CODECS = {name: (module.compress, module.decompress) for name, module in MODULES.items()} | {
    name: (
        partial(pa.compress, codec=codec, asbytes=True),
        partial(pa.decompress, decompressed_size=len(DATA), codec=codec, asbytes=True),
    )
    for name, codec in (("br", "brotli"), ("zstd", "zstd"))
}
each_encoding = pytest.mark.parametrize("encoding", ENCODINGS)


@each_encoding
def test_both_directions_and_concatenated_streams(encoding):
    compress, decompress = CODECS[encoding]
    assert decompress(b"".join(encoded([DATA[:9], DATA[9:]], encoding))) == DATA
    assert b"".join(decoded(map(compress, [DATA, DATA]), encoding)) == DATA * 2


@each_encoding
def test_a_stream_that_ends_early_is_an_error(encoding):
    whole = CODECS[encoding][0](DATA)
    for size in set(range(1, 2 * len(whole))) - {len(whole)}:
        with pytest.raises(CannotDecompress):
            list(decoded([(whole * 2)[:size]], encoding))


@each_encoding
def test_output_comes_in_bounded_chunks(encoding):
    sizes = list(map(len, decoded([CODECS[encoding][0](bytes(8 * CHUNK_BYTES))], encoding)))
    assert (max(sizes), sum(sizes)) == (CHUNK_BYTES, 8 * CHUNK_BYTES)


@each_encoding
def test_a_lost_connection_fails_every_read(encoding):
    def body():
        yield CODECS[encoding][0](DATA)
        raise CannotReadAllData("lost")

    file = as_file(decoded(body(), encoding))
    for _ in range(2):
        with pytest.raises(CannotReadAllData):
            file.read()


def test_accept_encoding():
    headers = ("gzip, ZSTD;q=0.5", "zstd; q=0, gzip", "identity", "")
    assert list(map(preferred_encoding, headers)) == ["zstd", "gzip", "", ""]


def test_damaged_blocks_are_refused():
    (block,) = compress_blocks([DATA])
    assert list(decompress_blocks(io.BytesIO(bytes(16) + block[16:]), verify=False)) == [DATA]
    cases = {block[:-1]: CannotReadAllData, block[:-1] + b"x": ChecksumDoesntMatch, DATA: CannotDecompress}
    for data, error in cases.items():
        with pytest.raises(error):
            list(decompress_blocks(io.BytesIO(data)))


@pytest.mark.real
def test_clickhouse_reads_our_blocks_and_we_read_its(tmp_path, real_zookeeper):
    server = ClickHouseServer("r1", tmp_path / "r1", real_zookeeper)
    try:
        server.start()
        replica = HttpReplica(f"http://127.0.0.1:{server.http_port}")
        assert replica.sql(b"".join(compress_blocks([b"SELECT", b" 7"])), decompress=1) == "7"
        response = replica.request("SELECT * FROM numbers(500000)", compress=1)
    finally:
        server.kill()
    assert next(decompress_blocks(io.BytesIO(response.data))).startswith(DATA)
