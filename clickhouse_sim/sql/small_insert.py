"""Which INSERT is small enough to wait for others."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from itertools import chain, islice

import pyarrow as pa

from replica.api.commands import InsertOptions


def queued_only_if_small(
    options: InsertOptions, blocks: Iterator[pa.Table]
) -> tuple[InsertOptions, Iterator[pa.Table]]:
    """The options and blocks of an INSERT, without `async_insert` when it has more than one block.

    ClickHouse likewise does not queue an INSERT whose data are large.
    """
    first = list(islice(blocks, 2)) if options.async_insert else []
    if len(first) > 1:
        options = replace(options, async_insert=False)
    return options, chain(first, blocks)
