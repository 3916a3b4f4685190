"""Computed request sizes equal the encoded ones."""

from coordinator.api import Check, CheckNotExists, Create, Delete, Set
from coordinator.clients.kazoo_multi import MultiRecord
from coordinator.wire.sizes import EMPTY_MULTI_BYTES, operation_size


def test_each_kind_of_operation():
    for operation in (Create("/ä", b"abc"), Delete("/a"), Set("/a", b"ab"), Check("/a"), CheckNotExists("/a")):
        with_header = 8 + len(MultiRecord([operation], str).serialize())
        assert EMPTY_MULTI_BYTES + operation_size(operation) == with_header
