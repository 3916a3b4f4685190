"""Inserts share the server's limit, and return their memory however they end."""

import struct
from dataclasses import replace

import pytest

from replica.api.errors import MemoryLimitExceeded
from replica.definition.metadata.settings import ServerSettings
from replica.storage.runtime.insert_memory import INSERT_MEMORY, InsertMemory
from tests.support.cli_cluster import CliCluster
from tests.support.http_cluster import HttpReplica

MIB = 2**20


def test_an_insert_counts_its_data_and_five_times_its_largest_block():
    memory = InsertMemory(ServerSettings(max_insert_memory_mib=12))
    with memory.reservation() as insert:
        insert.add_data(2 * MIB)
        for size in (MIB, 2 * MIB, MIB):
            insert.hold_block(size)
        assert (memory.used, insert.left) == (12 * MIB, 0)
        with pytest.raises(MemoryLimitExceeded, match=r"13 MiB, maximum: 12 MiB.*max_insert_memory_mib"):
            insert.add_data(1)
    assert memory.used == 0


def test_an_insert_is_refused_while_others_hold_the_servers_memory(monkeypatch):
    monkeypatch.setattr(INSERT_MEMORY, "settings", replace(INSERT_MEMORY.settings, max_server_insert_memory_mib=20))
    with CliCluster(1) as cluster:
        http = HttpReplica(cluster.url)
        table = http.create()
        row, query = b"1," + b"a" * MIB, f"INSERT INTO {table} FORMAT CSV"
        frame = bytes(16) + struct.pack("<BII", 0x90, 10, 2**29) + b"x"  # declares 512 MiB
        with INSERT_MEMORY.reservation() as other:
            other.add_data(15 * MIB)
            assert b"Retry later, or raise the server setting max_server" in http.request(row, query=query).data
            assert http.outcome(frame, query=query, decompress=1) == (500, 241)
            assert http.outcome(b"x,y", query=query) == (400, 27)
        assert http.sql(f"SELECT count() FROM {table}") == "0"
        http.sql(row, query=query)
        assert (http.sql(f"SELECT count() FROM {table}"), INSERT_MEMORY.used) == ("1", 0)
