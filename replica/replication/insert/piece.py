"""Split an inserted block into pieces: one unnamed part per partition, with its deduplication ids."""

from __future__ import annotations

import struct
from collections.abc import Callable, Collection, Iterator
from dataclasses import dataclass, field, replace

import numpy as np
import pyarrow as pa

from replica.api.commands import MergingMode
from replica.dedup.hashes import DeduplicationHash, HashKind
from replica.dedup.info import DeduplicationInfo, PartitionRows, repeated
from replica.definition.expression.defaults import complete
from replica.definition.expression.key import sort_block
from replica.definition.expression.settings import Settings
from replica.definition.metadata.table_structure import TableStructure
from replica.storage.parts.engine_merge import inserted_rows
from replica.storage.parts.expiry import part_with_ttl
from replica.storage.parts.part_files import PartImage
from replica.storage.runtime.environment import PartCodec


@dataclass(frozen=True, slots=True)
class Recipe:
    """How to turn an inserted block into parts of a table.

    `derive` computes the stored rows from the inserted ones, by filling in DEFAULTs or running a view's SELECT. With
    `row_by_row`, output row n comes from input row n. `optimize` is the setting `optimize_on_insert`.
    """

    structure: TableStructure
    codec: PartCodec
    derive: Callable[[pa.Table], pa.Table]
    row_by_row: bool = True
    optimize: bool = True

    @staticmethod
    def of_table(
        structure: TableStructure, codec: PartCodec, *, optimize: bool = True, settings: Settings = ()
    ) -> Recipe:
        """Return the recipe for a direct insert into the table."""
        return Recipe(structure, codec, lambda block: complete(block, structure.schema, settings), optimize=optimize)

    @property
    def level(self) -> int:
        """The level of the new parts: 1 if their rows are merged on insert."""
        return int(self.optimize and bool(self.structure.merging.mode))

    def image(self, rows: pa.Table) -> PartImage:
        # VersionedCollapsingMergeTree also sorts by its version column.
        if self.level or self.structure.merging.mode is MergingMode.VERSIONED_COLLAPSING:
            rows = inserted_rows(self.structure, rows, self.level)
        else:
            rows = sort_block(rows, self.structure.sorting_key)
        return part_with_ttl(rows, self.structure, self.codec)


@dataclass(frozen=True, slots=True)
class Origin:
    """The block and recipe from which a piece was built. `rows` is the block with its defaults filled in."""

    recipe: Recipe
    info: DeduplicationInfo
    rows: pa.Table

    def without(self, tokens: Collection[int]) -> Origin:
        info = self.info.without(tokens)
        kept = (self.info.range_of(offset) for offset in range(len(self.info.tokens)) if offset not in tokens)
        return Origin(self.recipe, info, pa.concat_tables([self.rows[first:end] for first, end in kept]))


@dataclass(frozen=True, slots=True)
class Piece:
    """One partition's part of an insert, before it has a name.

    `claims` pairs each deduplication id with the index of its token in the block, and is empty without deduplication.
    A piece without an `origin` is an existing part, which is deduplicated as a whole. `removed_rows` were
    deduplicated, and `merged_rows` were eliminated by `optimize_on_insert`. A part from `detached/` returns to
    `detached_folder` unless it is stored. `restored_from` is the old name of a part that RESTORE REPLICA attaches.
    """

    partition_id: str
    image: PartImage
    claims: tuple[tuple[int, DeduplicationHash], ...] = ()
    origin: Origin | None = None
    removed_rows: int = 0
    detached_folder: str = ""
    merged_rows: int = 0
    level: int = 0
    restored_from: str = ""
    sample: pa.Table | None = field(default=None, compare=False)  # one row of the partition key's columns

    @staticmethod
    def of_part(partition_id: str, image: PartImage, block_id: str, detached_folder: str = "") -> Piece:
        """Wrap an existing part for reinsertion. With a block id, it is deduplicated."""
        claims = ((0, DeduplicationHash(HashKind.UNIFIED, block_id)),) if block_id else ()
        return Piece(partition_id, image, claims, detached_folder=detached_folder)

    @property
    def is_async(self) -> bool:
        return self.origin is not None and self.origin.info.is_async

    @property
    def hashes(self) -> tuple[DeduplicationHash, ...]:
        return tuple(claimed for _, claimed in self.claims)

    @property
    def block_ids(self) -> tuple[str, ...]:
        return tuple(each.block_id for each in self.hashes)

    @property
    def rows(self) -> int:
        """The number of rows in this partition before deduplication and merging."""
        return self.image.rows + self.merged_rows + self.removed_rows

    def without(self, known: Collection[DeduplicationHash]) -> Piece | None:
        """Return a copy without the rows of the tokens that have one of these ids, or None if no row is left.

        Raises NotImplementedInModel like `DeduplicationInfo.without`. A pure worker job.
        """
        gone = {offset for offset, claimed in self.claims if claimed in known}
        if gone >= {offset for offset, _ in self.claims}:
            return None
        return self._without_tokens(gone)

    def without_repetitions(self) -> Piece:
        """Return the piece with only the first of any tokens that share an id."""
        gone = repeated(self.claims)
        return (gone and self._without_tokens(gone)) or self

    def _without_tokens(self, gone: Collection[int]) -> Piece | None:
        assert self.origin is not None
        for piece in _pieces(self.origin.without(gone), deduplicated=True, only=self.partition_id):
            return replace(piece, removed_rows=self.rows - piece.rows)
        return None


def pieces_of(
    recipe: Recipe,
    info: DeduplicationInfo,
    *,
    deduplicated: bool,
    max_partitions: int = 0,
    rows: pa.Table | None = None,
) -> list[Piece]:
    """Return a block's parts, one per partition, in order of first appearance. A pure worker job.

    `rows` is the block with its defaults already filled in, so that a rewrite does not evaluate now() again.
    """
    origin = Origin(recipe, info, info.block if rows is None else rows)
    return [
        piece.without_repetitions()
        for piece in _pieces(origin, deduplicated=deduplicated, max_partitions=max_partitions)
    ]


def _pieces(
    origin: Origin, *, deduplicated: bool, only: str | None = None, max_partitions: int = 0
) -> Iterator[Piece]:
    recipe, info = origin.recipe, origin.info
    stored, key = recipe.derive(origin.rows), recipe.structure.partition_key
    for partition_id, numbers, rows in key.split_with_numbers(stored, max_partitions):
        if only in (None, partition_id):
            image = recipe.image(rows)
            tokens = _tokens_in(recipe, info, numbers) if deduplicated and len(info.tokens) > 1 else (0,)
            claims = _claims(info, tokens, partition_id, image, (stored, numbers)) if deduplicated else ()
            sample = rows.select(key.columns).take([0]) if key.columns else None
            merged_rows = len(rows) - image.rows
            yield Piece(
                partition_id, image, claims, origin, merged_rows=merged_rows, level=recipe.level, sample=sample
            )


def _tokens_in(recipe: Recipe, info: DeduplicationInfo, row_numbers: np.ndarray) -> tuple[int, ...]:
    """Return the tokens that have rows in a partition, or all tokens if rows cannot be traced back to them."""
    if recipe.row_by_row and info.describes_block:
        return info.tokens_of(row_numbers)
    return tuple(range(len(info.tokens)))


def _claims(
    info: DeduplicationInfo, offsets: tuple[int, ...], partition_id: str, image: PartImage, stored: PartitionRows
) -> tuple[tuple[int, DeduplicationHash], ...]:
    of_part = data_files_hash(image)
    return tuple(
        (offset, claimed) for offset in offsets for claimed in info.hashes(offset, partition_id, of_part, stored)
    )


def data_files_hash(image: PartImage) -> tuple[int, int]:
    """Return the hash of a part's data files, from which legacy block ids are computed."""
    first, second = struct.unpack("<QQ", image.header.uncompressed_hash_of_compressed_files)
    return first, second
