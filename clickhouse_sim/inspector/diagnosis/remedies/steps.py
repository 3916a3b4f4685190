"""The steps of a remedy. The printed text and the rehearsal both come from them."""

from __future__ import annotations

import re
from dataclasses import dataclass
from enum import StrEnum

from clickhouse_sim.inspector.sources.targets import NAME

MOVED_DIRECTORY = re.compile(
    rf"(?:rename|copy) detached/(?P<old>\S+)(?: of (?P<source>{NAME}\.{NAME}))? to (?P<new>\S+) "
    rf"in the directory of (?P<table>{NAME}\.{NAME}) on "
)
"""The format of the steps that `renaming` and `copying` return."""


class Action(StrEnum):
    SQL = "sql"  # run `value` on the replica
    START = "start"  # start the replica's server
    STOP = "stop"
    SET_ZNODE = "set-znode"  # write `value` to the znode `target`, and create it if necessary
    DELETE_ZNODE = "delete-znode"  # delete the znode `target` and everything below it
    REMOVE_PART = "remove-part"  # move the directory of the part `target` out of the stopped replica's table `value`
    REPAIR = "repair"  # remove the cause `target`, such as disk-full, outside the database; `value` says how
    WAIT = "wait"  # wait until the replica has executed the entries that it can


@dataclass(frozen=True, slots=True)
class Step:
    """One action on one replica, with no placeholder left. The field names are those of the output."""

    action: Action
    replica: str = ""
    target: str = ""
    value: str = ""


@dataclass(frozen=True, slots=True)
class Alternative:
    """The steps to take instead if `condition` holds, which the snapshot cannot show.

    The gate writes `risk`, what the steps may give up, and `rows`, the counts before and after them.
    """

    condition: str
    steps: tuple[Step, ...]
    risk: str = ""
    rows: str = ""


def renaming(replica: str, table: str, old: str, new: str) -> Step:
    text = f"rename detached/{old} to detached/{new} in the directory of {table} on {replica}."
    return Step(Action.REPAIR, replica, "detached-prefix", text)


def copying(replica: str, source: str, old: str, table: str, new: str) -> Step:
    text = f"copy detached/{old} of {source} to detached/{new} in the directory of {table} on {replica}, with cp -al."
    return Step(Action.REPAIR, replica, "detached-copy", text)
