"""Write results to stdout in the selected format."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any

from clickhouse_sim.cli.output.listing import Listing
from clickhouse_sim.cli.output.messages import narrate
from clickhouse_sim.cli.output.output_formats import JSONL, PRETTY
from clickhouse_sim.cli.output.record_formats import RECORD_FORMATS
from clickhouse_sim.cli.output.screen import write
from clickhouse_sim.cli.output.values import json_text, output_bytes
from clickhouse_sim.terminal.escaping import printable, printable_json

PrintRecord = Callable[[Mapping[str, Any], str], None]
"""Prints one record: its values for programs, or a sentence for people."""


@dataclass(frozen=True, slots=True)
class Renderer:
    """Writes in one of `options.FORMATS`."""

    format: str

    @classmethod
    def chosen(cls, output_format: str | None) -> Renderer:
        """The format asked for, else pretty on a terminal and JSON lines in a pipe."""
        return cls(output_format or (PRETTY if sys.stdout.isatty() else JSONL))

    @property
    def is_pretty(self) -> bool:
        return self.format == PRETTY

    def listing(self, listing: Listing) -> None:
        """Print the rows as one document, and the notes to stderr."""
        if self.is_pretty:
            self._pretty(listing)
            return
        writer = RECORD_FORMATS[self.format]()
        self._print(writer.begin(listing.columns))
        for row in listing.rows:
            self._print(writer.row(row))
        self._print(writer.end())
        for sentence in listing.narration:
            narrate(sentence)

    def record(self, values: Mapping[str, Any], sentence: str) -> None:
        """Print one record as a document of its own."""
        if self.format == "json":
            self._print(f"{json_text(values)}\n")
            return
        with self.records() as print_record:
            print_record(values, sentence)

    @contextmanager
    def records(self) -> Iterator[PrintRecord]:
        """A document of records with the same fields, each printed as it arrives."""
        if self.is_pretty:
            yield lambda values, sentence: write(f"{printable(sentence)}\n")
            return
        writer = RECORD_FORMATS[self.format]()
        begun = False

        def print_record(values: Mapping[str, Any], sentence: str) -> None:
            nonlocal begun
            if not begun:
                self._print(writer.begin(list(values)))
                begun = True
            self._print(writer.row(list(values.values())))

        try:
            yield print_record
        finally:
            self._print(("" if begun else writer.begin(())) + writer.end() if begun or self.format == "json" else "")

    def formatted(self, data: bytes) -> None:
        """Print output that already has this format."""
        if sys.stdout.isatty():
            self._print(data.decode(errors="surrogateescape"))
        else:
            write(data)

    def _pretty(self, listing: Listing) -> None:
        from clickhouse_sim.cli.output.pretty import console_of, picture

        console = console_of(sys.stdout, is_tree=bool(listing.tree))
        shown, notes = picture(listing, console.width)
        if listing.rows or listing.tree:
            console.print(shown, crop=False)
        for sentence in notes:
            narrate(sentence)

    def _print(self, text: str) -> None:
        if sys.stdout.isatty():
            text = printable_json(text) if self.format in ("json", JSONL) else printable(text)
        write(output_bytes(text))
