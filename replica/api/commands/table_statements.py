"""DETACH, ATTACH, RENAME, EXCHANGE and CHECK TABLE. Each acts on one server."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class DetachTable:
    """Unload a table until ATTACH, or until the next start unless `permanently`. Its data and znodes stay."""

    database: str
    table: str
    permanently: bool = False
    if_exists: bool = False


@dataclass(frozen=True, slots=True)
class AttachTable:
    """`as_replicated` is True for AS REPLICATED and False for AS NOT REPLICATED, which convert the engine."""

    database: str
    table: str
    if_not_exists: bool = False
    as_replicated: bool | None = None


@dataclass(frozen=True, slots=True)
class RenameTable:
    """With `exchange`, the two tables swap names. The renames in `then` follow, up to the first that fails."""

    database: str
    table: str
    to_database: str
    to_table: str
    exchange: bool = False
    if_exists: bool = False
    then: RenameTable | None = None


@dataclass(frozen=True, slots=True)
class CheckTable:
    """Returns {part_path, is_passed, message} for each active part, of a partition or of one name if given."""

    database: str
    table: str
    partition: str = ""
    partition_id: str = ""
    part: str = ""


NameCommand = DetachTable | AttachTable | RenameTable
