"""The merging mode of a table and the roles of the engine's arguments (MergeTreeData.h, `MergingParams`)."""

from __future__ import annotations

from dataclasses import dataclass

from replica.api.commands import CreateTable, MergingMode

_NUMBERS = {
    MergingMode.ORDINARY: 0,
    MergingMode.COLLAPSING: 1,
    MergingMode.SUMMING: 2,
    MergingMode.AGGREGATING: 3,
    MergingMode.REPLACING: 5,
    MergingMode.VERSIONED_COLLAPSING: 7,
}


@dataclass(frozen=True, slots=True)
class Merging:
    """The fields after `mode` are column names, empty where the engine has no such argument."""

    mode: MergingMode = MergingMode.ORDINARY
    sign: str = ""
    version: str = ""
    is_deleted: str = ""
    summed: tuple[str, ...] = ()

    @staticmethod
    def of(definition: CreateTable) -> Merging:
        mode = definition.merging_mode
        first, second, *_ = (*definition.merging_columns, "", "")
        if mode is MergingMode.SUMMING:
            return Merging(mode, summed=definition.merging_columns)
        if mode is MergingMode.REPLACING:
            return Merging(mode, version=first, is_deleted=second)
        return Merging(mode, sign=first, version=second)

    @property
    def number(self) -> int:
        """The `mode` in the `metadata` znode."""
        return _NUMBERS[self.mode]
