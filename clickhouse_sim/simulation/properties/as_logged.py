"""With partition commands, the final rows are exactly those that the replication log implies."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence, Set

from clickhouse_sim.simulation.model.client_history import ROWS_PER_BLOCK, InsertHistory, PartitionHistory
from clickhouse_sim.simulation.properties.block_ids import BlockIds, Id, most_copies
from clickhouse_sim.simulation.properties.broken import INVARIANTS, PropertyBroken
from clickhouse_sim.simulation.properties.deduplication_ledger import DeduplicationLedger
from clickhouse_sim.simulation.properties.log_ledger import LogContradiction, LogLedger, Replay
from replica.api.rows import Scan
from replica.protocol.part_name import PartName
from replica.server.service.server import DEFAULT_DATABASE, Server

AS_LOGGED = INVARIANTS.add("rows match the replication log")


async def check_against_log(
    servers: Mapping[str, Server],
    log: LogLedger,
    ledgers: Iterable[DeduplicationLedger],
    history: InsertHistory,
    blocks: Sequence[BlockIds],
    forgotten: Mapping[Id, int],
    partitions: PartitionHistory,
) -> None:
    """Compare the rows, the acknowledged blocks and the deduplication ids with the log."""
    try:
        replay = log.replay()
    except LogContradiction as contradiction:
        raise PropertyBroken(AS_LOGGED, str(contradiction)) from contradiction
    for ledger in ledgers:
        _check_ids(ledger, replay, partitions.unfinished)
    _check_acknowledged(history, replay, most_copies(blocks, forgotten))
    for name, server in servers.items():
        await _check_rows(name, server, replay)


def _check_ids(ledger: DeduplicationLedger, replay: Replay, unfinished: Set[str]) -> None:
    """An id was removed early only if its part was dropped, or a DROP with an unknown outcome named it. No id of a
    dropped part remains."""
    for name, text in ledger.too_early:
        part = PartName.parse(text)
        if replay.holds(part) and part.partition_id not in unfinished:
            raise PropertyBroken(
                AS_LOGGED,
                f"{ledger.kind}/{name} was evicted inside its window while the rows of {part} exist",
            )
    for name, text in ledger.parts().items():
        if not replay.holds(PartName.parse(text)):
            raise PropertyBroken(AS_LOGGED, f"{ledger.kind}/{name} still exists although its part {text} was dropped")


async def _check_rows(name: str, server: Server, replay: Replay) -> None:
    """The replica shows exactly the rows that the log leaves."""
    shown = Counter((await server.scan(Scan(DEFAULT_DATABASE, "t"))).column("k").to_pylist())
    if shown != replay.rows():
        less, more = sorted((replay.rows() - shown).items()), sorted((shown - replay.rows()).items())
        raise PropertyBroken(
            AS_LOGGED, f"{name} differs from the replication log: missing rows {less[:5]}, extra rows {more[:5]}"
        )


def _check_acknowledged(history: InsertHistory, replay: Replay, most: Mapping[tuple[int, ...], int]) -> None:
    """Each acknowledged block was inserted atomically, and no more often than allowed. So was any other, or never.

    The tables have exactly the rows of the log, so an inserted block stays until its part is dropped.
    """
    for keys, times in most.items():
        came_in = [replay.inserted[key] for key in keys]
        number = keys[0] // ROWS_PER_BLOCK
        if max(came_in) > times or (number in history.acknowledged and min(came_in) < 1):
            raise PropertyBroken(
                AS_LOGGED, f"rows {keys} of block {number} were stored {came_in} times, expected 1 to {times}"
            )
    known = {key for keys in most for key in keys}
    if strangers := sorted(set(replay.inserted) - known):
        raise PropertyBroken(AS_LOGGED, f"rows that no client inserted: {strangers[:5]}")
