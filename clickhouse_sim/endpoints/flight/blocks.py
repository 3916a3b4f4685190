"""Describe the outcome of an inserted block, and what a retry would do."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import asdict
from typing import Any

from replica.api.commands import BlockOutcome, InsertOptions, InsertStatus, PartOutcome, ShardOutcome, ViewOutcome
from replica.api.errors import UnknownStatusOfInsert
from replica.dedup.mode import deduplication_of
from replica.protocol.plurals import counted

_USUAL = str(deduplication_of(InsertOptions()))


def outcome_values(outcome: BlockOutcome) -> dict[str, Any]:
    """Return the record of a block, for programs."""
    values = {
        "block": outcome.source_number,
        "rows": outcome.rows,
        "status": outcome.status.value,
        "deduplication": outcome.deduplication,
        "data_hash_computations": outcome.data_hash_computations,
        "parts": _records(outcome.parts),
        "views": [{**_fields(view), "parts": _records(view.parts)} for view in outcome.views],
    }
    if outcome.shards:
        values["shards"] = [{**_fields(each), "status": each.status.value} for each in outcome.shards]
    return values


def outcome_text(outcome: BlockOutcome) -> str:
    """Return what became of a block in its table, shards and views, for people."""
    placed = {part.shard for part in outcome.parts}
    held = [each for each in outcome.shards if each.shard not in placed and not outcome.views]
    results = ", ".join(
        [*map(_part_result, outcome.parts), *(f"shard {each.shard}: sent with later rows" for each in held)]
    )
    in_views = "".join(f"; {_name(view)}: {_view_result(view)}" for view in outcome.views)
    return results + in_views


def _fields(outcome: PartOutcome | ViewOutcome | ShardOutcome) -> dict[str, Any]:
    omitted = ("error_code", "row_mask", *(() if getattr(outcome, "shard", 0) else ("shard", "server")))
    if not getattr(outcome, "is_ignored", False):
        omitted += ("is_ignored",)
    return {name: value for name, value in asdict(outcome).items() if name not in omitted}


def _records(parts: Sequence[PartOutcome]) -> list[dict[str, Any]]:
    return [{**_fields(part), "status": part.status.value} for part in parts]


def outcome_notes(outcome: BlockOutcome) -> Iterator[str]:
    """Yield the unusual: a setting that changed deduplication, queued rows, and the warnings of parts."""
    if outcome.deduplication not in ("", _USUAL):
        yield f"Deduplication was {outcome.deduplication}."
    others = {view.deduplication: view for view in outcome.views if view.deduplication != outcome.deduplication}
    for view in others.values():
        yield f"For {_name(view)}, deduplication was {view.deduplication}."
    for table in {each.table: None for each in outcome.shards if each.queue_file}:
        yield f"Queued rows wait on the initiator's disk. To send them now: SYSTEM FLUSH DISTRIBUTED {table}"
    parts = [*outcome.parts, *(part for view in outcome.views for part in view.parts)]
    for warning in {part.warning: None for part in parts if part.warning}:
        yield f"Warning: {warning}."


def require_stored(options: InsertOptions, outcome: BlockOutcome) -> None:
    """Raise if the block may be missing from the table or a view: UnknownStatusOfInsert, or else the cause."""
    failure = outcome.failure()
    if failure is None:
        return
    kind = UnknownStatusOfInsert if outcome.status is InsertStatus.UNKNOWN else type(failure)
    advice = retry_advice(options, outcome)
    if bad := _unstored(outcome.parts):
        partitions = ", ".join(part.partition_id for part in bad if part.partition_id)
        where = f" in partition {partitions}" if partitions else ""
        raise kind(f"block {outcome.source_number} is {outcome.status}{where}: {bad[0].error.rstrip('.')}; {advice}")
    for view in outcome.views:
        if error := view.error or ", ".join(part.error for part in _unstored(view.parts)[:1]):
            raise kind(
                f"block {outcome.source_number} is in the table but failed in view {_name(view)}: "
                f"{error.removesuffix(f' ({kind.name})').rstrip('.')}; {advice}"
            )


def retry_advice(options: InsertOptions, outcome: BlockOutcome | None) -> str:
    """Describe what a retry would do, from the outcome or, without one, from the settings."""
    if outcome is None:
        decisions = {"": str(deduplication_of(options, is_async=options.async_insert))}
    else:
        decisions = {"": outcome.deduplication, **{f" in {view.table}": view.deduplication for view in outcome.views}}
    for where, decision in decisions.items():
        if decision.startswith("off"):
            return f"warning: a retry will duplicate stored rows, because deduplication{where} is {decision}"
    return "it is safe to retry the same insert" + ("" if outcome else " in tables with a deduplication window")


def _unstored(parts: Sequence[PartOutcome]) -> list[PartOutcome]:
    return [part for part in parts if part.status in (InsertStatus.NOT_STORED, InsertStatus.UNKNOWN)]


def _name(view: ViewOutcome) -> str:
    return f"{' > '.join(view.views)} > {view.table}"


def _view_result(view: ViewOutcome) -> str:
    result = view.error or ", ".join(map(_part_result, view.parts)) or "no rows"
    return f"ignored: {result}" if view.is_ignored else result


def _part_result(part: PartOutcome) -> str:
    if not part.shard:
        return _result_in_table(part)
    is_queued = part.status is InsertStatus.QUEUED
    result = "queued, not stored yet" if is_queued else _result_in_table(part) or part.status.value
    return f"shard {part.shard}{f' ({part.server})' if part.server else ''}: {counted(part.rows, 'row')} {result}"


def _result_in_table(part: PartOutcome) -> str:
    match part.status:
        case InsertStatus.STORED if part.removed_rows:
            of = f" of {part.duplicate_of}" if part.duplicate_of else ""
            return f"{part.part_name} without {counted(part.removed_rows, 'duplicate row')}{of}"
        case InsertStatus.STORED:
            return part.part_name
        case InsertStatus.DUPLICATE:
            return f"duplicate of {part.part_name}"
        case InsertStatus.QUEUED:
            return "queued: see system.asynchronous_insert_log for the outcome"
    return f"{part.status.value}: {part.error}"
