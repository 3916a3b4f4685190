"""The format version check shared by the identity ledger and both databases of the partition log."""

from __future__ import annotations


def version_problem(what: str, found: int, supported: int) -> str | None:
    """Return why `what` cannot be opened, or None. `found` is 0 for unversioned data, which is version 1."""
    if 0 <= found <= supported:
        return None
    return (
        f"{what} has format version {found}, but this release of clickhouse-sim supports up to version {supported}. "
        "Nothing was changed. Upgrade clickhouse-sim to open it."
    )
