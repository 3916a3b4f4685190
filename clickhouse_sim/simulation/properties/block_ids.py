"""Recomputes the deduplication ids of a run's blocks from their rows and tokens."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass

from clickhouse_sim.simulation.model.client_history import InsertHistory, block_of
from replica.dedup.hashes import DeduplicationVersion, HashKind
from replica.dedup.info import DeduplicationInfo
from replica.dedup.tokens import SourceToken
from replica.definition.metadata.table_structure import TableStructure
from replica.replication.insert.piece import Recipe, pieces_of
from replica.schema import conform
from replica.storage.parts.part_codec import ArrowCodec

Id = tuple[HashKind, str]
"""A deduplication id: its generation, which is its directory, and its name there."""


@dataclass(frozen=True, slots=True)
class BlockIds:
    """The ids by which one block under one token can be known in one partition, and its keys there."""

    number: int
    partition_id: str
    keys: tuple[int, ...]
    ids: tuple[Id, ...]


def ids_of_blocks(structure: TableStructure, history: InsertHistory) -> Iterator[BlockIds]:
    """Return the ids of every attempted insert, in every generation of ids."""
    for number, tokens in sorted(history.tried.items()):
        is_async = history.ways[number].is_async
        for token in tokens:
            key = structure.columns_text, structure.metadata_text, number, token, is_async
            if key not in _KNOWN:
                _KNOWN[key] = tuple(_ids_of_block(structure, number, token, is_async))
            yield from _KNOWN[key]


# Blocks and tokens come again in every history of a process.
_KNOWN: dict[tuple[str, str, int, SourceToken, bool], tuple[BlockIds, ...]] = {}


def _ids_of_block(structure: TableStructure, number: int, token: SourceToken, is_async: bool) -> Iterator[BlockIds]:
    both = DeduplicationVersion.COMPATIBLE_DOUBLE_HASHES
    block = block_of(number)
    info = DeduplicationInfo(conform(block, structure.schema), structure.schema, [token], both, is_async=is_async)
    pieces = pieces_of(Recipe.of_table(structure, ArrowCodec()), info, deduplicated=True)
    for piece, (partition_id, rows) in zip(pieces, structure.partition_key.split(block), strict=True):
        ids = tuple((each.kind, each.block_id) for each in piece.hashes)
        yield BlockIds(number, partition_id, tuple(rows.column("k").to_pylist()), ids)


def most_copies(blocks: Sequence[BlockIds], forgotten: Mapping[Id, int]) -> Mapping[tuple[int, ...], int]:
    """Return how often each row, by key, can be stored: once for each token, and once more for each evicted id."""
    most: Counter[tuple[int, ...]] = Counter()
    for each in blocks:
        most[each.keys] += 1 + sum(forgotten.get(known, 0) for known in each.ids)
    return most
