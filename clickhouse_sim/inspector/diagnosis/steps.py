"""The steps of a remedy. The printed text and the rehearsal both come from them."""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum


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
