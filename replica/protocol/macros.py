"""Macros in paths and names: `{shard}`, `{replica}` and their like."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING

from replica.api.errors import BadArguments, NoElementsInConfig

if TYPE_CHECKING:  # slow to import, and every command reads the macros
    from replica.api.commands import CreateTable

_MACRO = re.compile(r"\{([\w-]+)\}")
_SET_BY_SERVER = ("replica", "database", "table", "uuid")


@dataclass(frozen=True, slots=True)
class ConfiguredNames:
    """The cluster names and macros of a server's configuration. Raises BadArguments.

    The value of a macro may contain {replica} and {shard}, so that it differs between servers.
    """

    clusters: tuple[str, ...] = ()
    macros: Mapping[str, str] = field(default_factory=dict)

    def __post_init__(self) -> None:
        for name in self.clusters:
            if not isinstance(name, str) or not _is_plain(name):
                raise BadArguments(f"{name!r} is not a cluster name: use printable text without braces")
        for name, value in self.macros.items():
            if not _MACRO.fullmatch(f"{{{name}}}"):
                raise BadArguments(f"{name!r} is not a macro name: use letters, digits, underscores and hyphens")
            if name in _SET_BY_SERVER:
                raise BadArguments(f"The macro {{{name}}} is set by each server: choose another name")
            if not isinstance(value, str) or not _is_plain(re.sub(r"\{(replica|shard)\}", "r", value)):
                raise BadArguments(
                    f"The macro {name} needs printable text as its value, with no macro but {{replica}} and {{shard}}"
                )


def _is_plain(text: str) -> bool:
    return bool(text) and text.isprintable() and not set(text) & set("{}")


def expanded(text: str, values: Mapping[str, str], *, is_stored: bool = False) -> str:
    """Return the text with every macro expanded. Raises NoElementsInConfig for one without a value (Macros.cpp).

    A stored path may have a name with a hyphen in braces, which older chsim took literally.
    """
    for name in macro_names(text):
        if name not in values and not (is_stored and "-" in name):
            raise NoElementsInConfig(
                f"No macro {{{name}}}: this server has {', '.join(sorted(values))}. Define it with "
                f"--macro {name}=VALUE (in Python, macros={{{name!r}: ...}})"
            )
    return expanded_where_known(text, values)


@contextmanager
def as_engine_argument() -> Iterator[None]:
    """In the cluster name of Distributed or cluster(), ClickHouse reports a missing macro as BadArguments."""
    try:
        yield
    except NoElementsInConfig as missing:
        raise BadArguments(missing.message) from None


def macro_names(text: str) -> list[str]:
    return _MACRO.findall(text)


def expanded_where_known(text: str, values: Mapping[str, str]) -> str:
    """The text with the macros filled in that have a value, the others as they are."""
    return _MACRO.sub(lambda macro: values.get(macro[1], macro[0]), text)


def with_names_in_path(table: CreateTable) -> CreateTable:
    """Expand {database} and {table} permanently, so that the replica's path does not depend on the table's name."""
    names = {"database": table.database, "table": table.table}
    values = {macro: name for macro, name in names.items() if "{" not in name}  # it would be read as a macro later
    path, replica = (expanded_where_known(text, values) for text in (table.zookeeper_path, table.replica_name))
    return replace(table, zookeeper_path=path, replica_name=replica)
