"""Read the schema file, and report a problem with the user's input as BadOptions."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from clickhouse_sim.access.redaction import redacted
from clickhouse_sim.cluster.errors import ClusterError
from clickhouse_sim.formats.sql_text import read_sql
from clickhouse_sim.formats.text import UndecodableText
from clickhouse_sim.terminal.escaping import printable
from clickhouse_sim.verify.options.errors import BadOptions, Refused
from replica.api.errors import ClickHouseError, full_disk_advice, is_disk_full


@contextmanager
def as_bad_options() -> Iterator[None]:
    """Raise each error that the user can fix as BadOptions, without secrets or control characters."""
    try:
        yield
    except Refused as problem:
        raise Refused(printable(redacted(str(problem)))) from None
    except (BadOptions, ClusterError, ClickHouseError, OSError) as problem:
        text = full_disk_advice(problem) if isinstance(problem, OSError) and is_disk_full(problem) else str(problem)
        raise BadOptions(printable(redacted(text))) from None


def schema_text(path: Path | None) -> str:
    if path is None:
        return ""
    try:
        with path.open("rb") as file:
            return read_sql(file)
    except UndecodableText as problem:
        raise BadOptions(f"{path}: {problem.message}") from None


@contextmanager
def as_usage_error(option: str) -> Iterator[None]:
    """Raise an error in the file or query of an option as BadOptions, which names that option."""
    try:
        yield
    except ClickHouseError as error:
        raise BadOptions(f"{option}: {error.message}") from None
    except OSError as error:
        raise BadOptions(f"{option}: cannot read the file: {error.strerror}") from None
