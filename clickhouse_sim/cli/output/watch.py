"""`--watch`: refresh a listing until Ctrl-C.

On a terminal the listing is redrawn in place. Otherwise output appears only after a change: one record per new,
changed or removed row, or the whole listing in the pretty format.
"""

from __future__ import annotations

import sys
import time
from collections.abc import Callable, Container, Iterator
from dataclasses import replace
from typing import Any

import click

from clickhouse_sim.cli.output.failures import INTERRUPTED, UNREACHABLE, failure_of
from clickhouse_sim.cli.output.listing import Listing
from clickhouse_sim.cli.output.messages import narrate
from clickhouse_sim.cli.output.render import Renderer
from clickhouse_sim.terminal.escaping import printable

Look = Callable[[], Listing]
_Row = tuple[Any, ...]


def show(look: Look, renderer: Renderer, watch: float | None) -> None:
    """Print the listing, once or every `watch` seconds.

    A connection failure is an error on the first refresh. Later it is displayed and retried.
    """
    if watch is None:
        renderer.listing(look())
        return
    first = look()
    try:
        if not renderer.is_pretty:
            _print_changes(_refreshed(first, look, watch), renderer)
        elif _is_plain():
            _reprint(_refreshed(first, look, watch), renderer)
        else:
            _redraw(_refreshed(first, look, watch))
    except KeyboardInterrupt:
        raise click.exceptions.Exit(INTERRUPTED) from None


def changes(
    before: dict[_Row, _Row], now: dict[_Row, _Row], unwatched: Container[int] = ()
) -> Iterator[tuple[str, _Row]]:
    """Yield the rows that are `gone`, then those that are `new`, or `changed` outside the `unwatched` positions."""
    yield from (("gone", row) for key, row in before.items() if key not in now)
    for key, row in now.items():
        if key not in before:
            yield "new", row
        elif any(before[key][index] != value for index, value in enumerate(row) if index not in unwatched):
            yield "changed", row


def _refreshed(first: Listing, look: Look, seconds: float) -> Iterator[Listing]:
    """Yield a listing every `seconds`. While a service is unreachable, repeat the last one with the reason."""
    latest = first
    yield latest
    while True:
        time.sleep(seconds)
        try:
            latest = look()
        except Exception as problem:
            failure = failure_of(problem)
            if failure is None or failure.exit_code != UNREACHABLE:
                raise
            yield replace(latest, notes=[f"Cannot refresh: {failure.sentence}"])
        else:
            yield latest


def _print_changes(listings: Iterator[Listing], renderer: Renderer) -> None:
    before: dict[_Row, _Row] = {}
    printed_notes: list[str] = []
    with renderer.records() as print_record:
        for listing in listings:
            now = _by_key(listing)
            unwatched = [listing.columns.index(column) for column in listing.unwatched]
            for change, row in changes(before, now, unwatched):
                print_record({"change": change, **dict(zip(listing.columns, row, strict=True))}, "")
            if listing.narration != printed_notes:
                for sentence in listing.narration:
                    narrate(sentence)
            before, printed_notes = now, listing.narration


def _reprint(listings: Iterator[Listing], renderer: Renderer) -> None:
    before: Listing | None = None
    for listing in listings:
        if before != listing:
            renderer.listing(listing)
        before = listing


def _redraw(listings: Iterator[Listing]) -> None:
    from rich.console import Group
    from rich.live import Live
    from rich.text import Text

    from clickhouse_sim.cli.output.pretty import console_of, picture

    console = console_of(sys.stdout)
    with Live(console=console, auto_refresh=False, redirect_stderr=False) as live:
        for listing in listings:
            shown, notes = picture(listing, console.width)
            live.update(Group(shown, *(Text(printable(note)) for note in notes)), refresh=True)


def _is_plain() -> bool:
    from clickhouse_sim.cli.output.pretty import is_plain

    return is_plain(sys.stdout)


def _by_key(listing: Listing) -> dict[_Row, _Row]:
    positions = [list(listing.columns).index(column) for column in listing.key or listing.columns]
    return {tuple(str(row[index]) for index in positions): tuple(row) for row in listing.rows}
