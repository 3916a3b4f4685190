"""The table that a materialized view without TO owns.

Its name and UUID derive from the view's UUID, so they agree on all servers, and an orphan can be recognised.
"""

from __future__ import annotations

from dataclasses import replace

from replica.api.commands import CreateView, Definition
from replica.hashing.siphash import siphash128

_PREFIX = ".inner_id."


def with_inner_name(view: CreateView) -> CreateView:
    """Name the inner table, if any, of a view that has its UUID."""
    if view.inner is None:
        return view
    name = _PREFIX + view.uuid
    inner = replace(view.inner, database=view.database, table=name, uuid=_uuid_of(name))
    return replace(view, target_database=view.database, target_table=name, inner=inner)


def inner_name(definition: Definition) -> tuple[str, str] | None:
    """Return the table that a definition owns, if any."""
    if isinstance(definition, CreateView) and definition.inner is not None:
        return definition.target_database, definition.target_table
    return None


def is_inner(definition: Definition) -> bool:
    return definition.table.startswith(_PREFIX) and definition.uuid == _uuid_of(definition.table)


def _uuid_of(name: str) -> str:
    digits = "".join(f"{half:016x}" for half in siphash128(name.encode()))
    return "-".join((digits[:8], digits[8:12], digits[12:16], digits[16:20], digits[20:]))
