"""Why something waits."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field, replace
from enum import StrEnum

from clickhouse_sim.inspector.model.entries import DecodedEntry
from clickhouse_sim.inspector.model.table import Replica, ServerState, Table
from replica.protocol.log_entry import MERGE_TYPES
from replica.protocol.part_name import PartName
from replica.protocol.plurals import listed

STUCK_AFTER_SECONDS = 300.0
"""The default of max_replica_delay_for_distributed_queries."""

MERGE_PATIENCE = 12
"""Merges and mutations get this many times longer, because large ones normally take long."""

_LONGEST_CHAIN = 4


class Verdict(StrEnum):
    """From the worst to the best."""

    STUCK = "stuck"
    UNKNOWN = "unknown"
    WAITING = "waiting"

    @property
    def rank(self) -> int:
        return _RANKS[self]


_RANKS = {verdict: rank for rank, verdict in enumerate(Verdict)}


@dataclass(frozen=True, slots=True)
class Cause:
    """The root of a wait. `kind` is a key of remedies/*.toml, and `replica` is where to act.

    `chain` has the clauses that lead from the waiting entry to the root, and `depth` their number before shortening.
    `mutation` is the id of the mutation to cancel. `values` fill in the remedy. `server_text` is the postpone reason
    or exception behind the cause. `others` are further causes, each of which would block the entry alone.
    """

    kind: str
    verdict: Verdict
    replica: str
    root: str
    chain: tuple[str, ...] = ()
    depth: int = 0
    mutation: str = ""
    values: Mapping[str, object] = field(default_factory=dict, hash=False)
    server_text: str = ""
    others: tuple[Cause, ...] = ()
    part: PartName | None = None  # set by `needing`

    @property
    def separated(self) -> tuple[Cause, ...]:
        """This cause and its `others`, as separate causes."""
        return (replace(self, others=()), *self.others) if self.others else (self,)

    @property
    def summary(self) -> tuple[tuple[str, str, Verdict], ...]:
        """Equal for causes that are reported together."""
        return tuple((cause.kind, cause.replica, cause.verdict) for cause in (self, *self.others))

    def together_with(self, causes: Iterable[Cause | None]) -> Cause:
        """Add those of `causes` that are stuck, once for each kind and replica."""
        found = {(own.kind, own.replica): own for own in self.separated}
        for other in (single for cause in causes if cause for single in cause.separated):
            if other.verdict is Verdict.STUCK:
                found.setdefault((other.kind, other.replica), other)
        return replace(self, others=tuple(found.values())[1:]) if len(found) > 1 else self

    def through(self, clause: str) -> Cause:
        rest = self.chain
        if len(rest) >= _LONGEST_CHAIN:
            rest = ("leads through other entries to one", rest[-1])
        others = tuple(cause.through(clause) for cause in self.others)
        return replace(self, chain=(clause, *rest), depth=self.depth + 1, others=others)

    def needing(self, part: PartName) -> Cause:
        """Return the cause for an entry that needs a part which is missing for this reason."""
        return replace(self.through(f"needs part {part}"), part=part)

    def sentence(self, subject: str) -> str:
        return f"{', which '.join([subject, *self.chain])}. {self.root}"


Follow = Callable[[Replica, DecodedEntry], Cause]
"""Returns the cause of an entry in a replica's queue."""


def worst(causes: list[Cause]) -> Cause:
    """Return the worst cause, together with the others."""
    return min(causes, key=lambda cause: cause.verdict.rank).together_with(causes)


def is_late(table: Table, entry: DecodedEntry, stuck_after: float) -> bool:
    return table.age(entry.time) >= stuck_after * (MERGE_PATIENCE if entry.type in MERGE_TYPES else 1)


def stuck_if(condition: bool) -> Verdict:
    return Verdict.STUCK if condition else Verdict.WAITING


def replica_cause(replica: Replica) -> Cause | None:
    """Return why a replica executes nothing at all."""
    name = replica.name
    if absence := replica.absence:
        return Cause(absence.kind, stuck_if(absence.kind != "table-dropped"), name, absence.evidence)
    if replica.is_lost:
        return Cause("replica-lost", Verdict.STUCK, name, f"{name} is marked as lost and must clone another replica.")
    if replica.is_active is None:
        return Cause("unreadable", Verdict.UNKNOWN, name, f"The znodes of {name} cannot be read.")
    if replica.server and replica.server.status["is_readonly"]:
        root = f"The server of {name} runs, but the table is read-only."
        root += reported_reason(replica.server)
        if replica.is_active:
            root += " Its is_active znode may belong to a previous session that has yet to expire."
        return Cause("replica-readonly", Verdict.STUCK, name, root)
    if replica.is_detached:
        return Cause(
            "table-detached", Verdict.STUCK, name, f"The server of {name} runs, but the table is not attached."
        )
    if not replica.is_active:
        reason = (
            "it is stopped or paused, and its session will expire"
            if replica.session
            else "it has no ZooKeeper session"
        )
        return Cause("replica-inactive", Verdict.STUCK, name, f"{name} is not active: {reason}.")
    return None


def shared_addresses(table: Table) -> dict[Replica, Cause]:
    """Return the cause for active replicas that announce one address, and so fetch from themselves.

    One server can hold two replicas, but only under different table names.
    """
    groups = defaultdict(list)
    for replica in table.replicas:
        if replica.is_active and (host := table.host(replica)):
            groups[host.host, host.port, host.database, host.table].append(replica)
    causes: dict[Replica, Cause] = {}
    for (name, port, *_), replicas in groups.items():
        if len(replicas) > 1:
            names = [each.name for each in replicas]
            root = f"{listed(names)} announce the same address, {name}:{port}, so a fetch reaches the wrong server."
            causes |= dict.fromkeys(replicas, Cause("replica-address-shared", Verdict.STUCK, "", root))
    return causes


def reported_reason(server: ServerState) -> str:
    """Return a sentence, after a space, with the server's error for a read-only table; "" if it has none."""
    for column, verb in (
        ("zookeeper_exception", "It reports"),
        ("last_queue_update_exception", "Its last error was"),
        ("load_error", "Its system.errors has"),
    ):
        if error := server.status[column].strip():
            return f" {verb}: {error.splitlines()[0].rstrip('.')}."
    return ""


def unavailable(table: Table, part: PartName) -> Cause:
    """Return the cause for a part that no replica known to be active has."""
    names = [replica.name for replica in table.holders(part)]
    if table.node("replicas").gap or any(_may_hide_parts(table, replica) for replica in table.replicas):
        return Cause("unreadable", Verdict.UNKNOWN, "", "It may be on a replica whose znodes cannot be read.")
    if not names:
        root, values = "No replica has it or a part that covers it.", {"partition": part.partition_id}
        return Cause("part-lost", Verdict.STUCK, "", root, values=values)
    state = f"has it, and {names[0]} is" if len(names) == 1 else "have it, and they are"
    return Cause("part-on-inactive-replica", Verdict.STUCK, names[0], f"Only {listed(names)} {state} not active.")


def _may_hide_parts(table: Table, replica: Replica) -> bool:
    parts = table.node(f"replicas/{replica.name}/parts")
    return replica.is_active is None or bool(parts.gap) or len(parts.children) > len(replica.registered)
