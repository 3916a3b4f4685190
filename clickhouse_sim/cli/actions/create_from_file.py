"""Implementation of `chsim insert --create`."""

from __future__ import annotations

from contextlib import AbstractContextManager
from pathlib import Path

from clickhouse_sim.cli.actions.insert import FileInsert
from replica.api.errors import NotImplementedInModel


def ensure_table(
    request: FileInsert, folder: Path, replica: str | None, *, order_by: str | None, partition_by: str | None
) -> AbstractContextManager[FileInsert]:
    """Create the request's table unless it exists, and yield the request to run."""
    raise NotImplementedInModel("--create is not available yet: create the table with chsim sql")
