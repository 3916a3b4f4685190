"""The files of a send queue."""

import pyarrow as pa

from replica.api.commands import ColumnDefinition, InsertOptions
from replica.cluster.distributed import queue_file
from replica.schema import TableSchema
from replica.storage.parts import versioned_json


def test_a_file_without_a_partition_limit_keeps_the_limit_that_it_was_accepted_under():
    schema = TableSchema.from_definitions([ColumnDefinition("k", "Int64")])
    header = queue_file.Header(("default", "t"), InsertOptions(), schema)
    data = queue_file.encode(header, pa.table({"k": [1]}, schema.arrow_schema))
    assert queue_file.decode(data, "1.bin").header == header
    line, _, payload = data.partition(b"\n")
    record = versioned_json.decode(line, 1)
    record["options"]["max_partitions_per_insert_block"] = None
    older = versioned_json.encode(record, 1) + b"\n" + payload
    assert queue_file.decode(older, "1.bin").header.options.max_partitions_per_insert_block == 1000
