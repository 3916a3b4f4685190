"""The merging mode of a table and the roles of the engine's arguments (MergeTreeData.h, `MergingParams`)."""

from __future__ import annotations

from dataclasses import dataclass, replace

from replica.api.commands import CreateTable, Engine, MergingMode
from replica.definition.metadata.clauses import engine_full

_NUMBERS = {
    MergingMode.ORDINARY: 0,
    MergingMode.COLLAPSING: 1,
    MergingMode.SUMMING: 2,
    MergingMode.AGGREGATING: 3,
    MergingMode.REPLACING: 5,
    MergingMode.VERSIONED_COLLAPSING: 7,
    MergingMode.COALESCING: 8,
}
COPY_SETTINGS = {
    "max_bytes_to_merge_at_max_space_in_pool": "0",
    "parts_to_delay_insert": "1000000",
    "parts_to_throw_insert": "1000000",
    "allow_experimental_replacing_merge_with_cleanup": "1",
    "allow_dimensions_outside_sorting_key": "1",
    "auto_statistics_types": "",
}


@dataclass(frozen=True, slots=True)
class Merging:
    """`copy_engine` is the ENGINE clause of a temporary copy, which has no TTL and merges only on request.

    The fields after it are column names, empty where the engine has no such argument.
    """

    mode: MergingMode = MergingMode.ORDINARY
    copy_engine: str = ""
    sign: str = ""
    version: str = ""
    is_deleted: str = ""
    summed: tuple[str, ...] = ()

    @staticmethod
    def of(definition: CreateTable) -> Merging:
        mode = definition.merging_mode
        if mode is MergingMode.ORDINARY:
            return Merging()
        allowed = {name: text for name, text in definition.settings.items() if name.startswith("allow_")}
        engine = engine_full(replace(definition, engine=Engine.MERGE_TREE, ttl="", settings=allowed | COPY_SETTINGS))
        first, second, *_ = (*definition.merging_columns, "", "")
        if mode.lists_columns:
            return Merging(mode, engine, summed=definition.merging_columns)
        if mode is MergingMode.REPLACING:
            return Merging(mode, engine, version=first, is_deleted=second)
        return Merging(mode, engine, sign=first, version=second)

    @property
    def number(self) -> int:
        """The `mode` in the `metadata` znode."""
        return _NUMBERS[self.mode]
