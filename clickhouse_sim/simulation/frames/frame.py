"""A frame: the events of one step, and the picture after them. The page draws the fields as they are."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Generic, NamedTuple, TypeVar

from clickhouse_sim.simulation.world.events import Event

T = TypeVar("T", covariant=True)


class Rows(NamedTuple, Generic[T]):
    """Some rows of a list that has `total`."""

    total: int = 0
    rows: tuple[T, ...] = ()


# --- the coordinator -----------------------------------------------------------------------------------------


class LogRow(NamedTuple):
    name: str
    type: str
    part: str
    source: str
    detail: str


class Pointer(NamedTuple):
    """`state` is `active`, `inactive` or `lost`."""

    name: str
    pointer: int | None
    state: str


class Lock(NamedTuple):
    partition: str
    name: str
    session: int
    owner: str


class BlockId(NamedTuple):
    id: str
    part: str


class Quorum(NamedTuple):
    """A part whose insert waits until `required` replicas have it."""

    part: str
    required: int
    holders: tuple[str, ...]
    others: tuple[str, ...]


class Znodes(NamedTuple):
    """The coordinator's state of one table or shard. `log` ends with the newest entry, and `ids` begins with it."""

    path: str
    log: Rows[LogRow]
    pointers: tuple[Pointer, ...]
    locks: Rows[Lock]
    ids: Rows[BlockId]
    window: int | None
    quorums: tuple[Quorum, ...]


# --- a replica -----------------------------------------------------------------------------------------------


class Entry(NamedTuple):
    """`state` is `running` or `waiting` in memory, and `copied`, `done` or `stored` if it is only a znode."""

    name: str
    type: str
    part: str
    detail: str
    state: str
    reason: str = ""
    error: str = ""


class Pool(NamedTuple):
    """`used` counts the slots of all tables, and `work` says what they are used for."""

    name: str
    used: int
    size: int
    work: tuple[str, ...]


class Part(NamedTuple):
    """`state` is `active`, `empty`, `committing` or `registered`; of a virtual part, `present` or `expected`."""

    name: str
    state: str


class Fault(NamedTuple):
    """A lasting fault. `detail` is the other machine, the seconds, the fault point or the stopped action."""

    kind: str
    detail: str = ""


class Replica(NamedTuple):
    """`session` is 0 unless the coordinator keeps one for this server. A server that is down has no pools."""

    name: str
    state: str
    session: int
    faults: tuple[Fault, ...]
    queue: Rows[Entry] = Rows()
    pools: tuple[Pool, ...] = ()
    parts: Rows[Part] = Rows()
    virtual_parts: Rows[Part] = Rows()


# --- in flight -----------------------------------------------------------------------------------------------


class Operation(NamedTuple):
    action: str
    result: str


class Multi(NamedTuple):
    """`state` is `in flight`, `lost`, `applied`, `refused` or `reply lost`."""

    server: str
    title: str
    state: str
    operations: Rows[Operation]


class Fetch(NamedTuple):
    """`is_blocked` if the source is down or cut off."""

    source: str
    target: str
    part: str
    is_blocked: bool


class Request(NamedTuple):
    """A client's open request. One that `is_abandoned` still runs on the replica after the client's timeout."""

    client: str
    replica: str
    is_abandoned: bool = False


class RowCheck(NamedTuple):
    text: str = ""
    is_alarm: bool = False


class ResultTable(NamedTuple):
    """The result of a query. A cell is None for NULL."""

    columns: tuple[str, ...]
    rows: Rows[tuple[str | None, ...]]


class Picture(NamedTuple):
    """`multis` has the latest request that made a step, followed by the others that are in flight.

    Only a scenario fills the fields from `row_check` on. `result` is that of a query, until the next request or
    answer. `table` is the shown table as SQL names it.
    """

    tables: tuple[Znodes, ...] = ()
    replicas: tuple[Replica, ...] = ()
    multis: tuple[Multi, ...] = ()
    fetches: tuple[Fetch, ...] = ()
    requests: tuple[Request, ...] = ()
    row_check: RowCheck = RowCheck()
    result: ResultTable | None = None
    table: str = ""
    table_choices: tuple[str, ...] = ()
    busy_clients: tuple[str, ...] = ()


class Place(NamedTuple):
    """The line of a scenario that made a step, and whether that line was still running after the step."""

    line: int = 0
    is_running: bool = False


class Note(NamedTuple):
    line: int
    text: str


@dataclass(slots=True)
class Frame:
    seconds: float
    events: tuple[Event, ...]
    picture: Picture
    place: Place
    notes: tuple[Note, ...] = ()
