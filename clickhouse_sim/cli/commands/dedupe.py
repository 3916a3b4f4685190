"""`dedupe`: the identity gateway as a Unix filter."""

from __future__ import annotations

from pathlib import Path

import click

from clickhouse_sim.cli.commands.options import FiniteRange
from clickhouse_sim.ingest.gateway.windows import PRESETS, chosen_windows

_SECONDS = FiniteRange(min=0, min_open=True)


@click.command()
@click.argument("file", type=click.Path(exists=True, dir_okay=False, allow_dash=True, path_type=Path))
@click.option("--preset", type=click.Choice(list(PRESETS)), help="Predefined window sizes. Default: standard, 180 s.")
@click.option("--window", type=_SECONDS, metavar="S", help="Seconds for which an identity is remembered.")
@click.option("--max-window", type=_SECONDS, metavar="S", help="Maximum window. Required with --window.")
@click.option(
    "--ledger",
    type=click.Path(dir_okay=False, path_type=Path),
    help="An SQLite file that stores identities permanently. Processes can share it.",
)
@click.option(
    "--capacity",
    type=click.IntRange(min=1),
    metavar="N",
    help="Maximum number of identities. Required with --ledger.",
)
@click.option("--stats", is_flag=True, help="Print final statistics to stderr as one JSON object.")
def dedupe(
    file: Path,
    preset: str | None,
    window: float | None,
    max_window: float | None,
    ledger: Path | None,
    capacity: int | None,
    stats: bool,
) -> None:
    """Remove duplicate events from JSON lines. FILE may be - for standard input.

    \b
    tail -f events.jsonl | chsim dedupe - --preset heavy-duplicates
    chsim dedupe events.jsonl --ledger seen.sqlite --capacity 5000000 --stats > fresh.jsonl

    An event's identity is its `id` if that is a non-empty string, otherwise its `nodeId` and `sequence`. Events
    without an identity pass with a warning. Lines are written unchanged. A line that is not a JSON object stops the
    command after the earlier lines have been written.

    Exit codes: 0 success, 1 invalid line or full or unusable ledger, 2 usage error, 130 interrupted.
    """
    from clickhouse_sim.cli.actions.dedupe import run_dedupe
    from clickhouse_sim.ingest.gateway import DedupeGateway, SqliteIdentityLedger

    if preset is not None and (window, max_window) != (None, None):
        raise click.UsageError("Use either --preset, or --window and --max-window, but not both.")
    if (window is None) != (max_window is None):
        raise click.UsageError("--window and --max-window must be set together.")
    if (ledger is None) != (capacity is None):
        raise click.UsageError("--ledger and --capacity must be set together.")
    chosen_windows(preset, window, max_window)  # reject invalid windows before the ledger file is created
    durable = None if ledger is None or capacity is None else SqliteIdentityLedger(ledger, capacity)
    gateway = DedupeGateway(
        preset, sliding_window_seconds=window, max_sliding_window_seconds=max_window, identity_ledger=durable
    )
    run_dedupe(file, gateway, durable, tell_stats=stats)
