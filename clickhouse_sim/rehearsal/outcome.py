"""The state of the table at the end of one run."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import chain

from clickhouse_sim.inspector.diagnosis.diagnosis import Diagnosis
from clickhouse_sim.inspector.sources.capture import Detail, capture
from clickhouse_sim.inspector.sources.system_tables import COLUMNS, server_report
from clickhouse_sim.rehearsal.stage import Stage
from clickhouse_sim.simulation.harness.cluster import SimulatedCluster
from clickhouse_sim.simulation.world.clock import EPOCH
from coordinator.api import Session
from replica.api.rows import Scan
from replica.protocol.plurals import listed
from replica.storage.parts.file_names import DETACHED


@dataclass(frozen=True, slots=True)
class Range:
    """Block numbers as in the snapshot, before any ATTACH. `note` says where the rows are."""

    partition: str
    first_block: int
    last_block: int
    note: str


@dataclass(frozen=True, slots=True)
class Outcome:
    """The field names are those of the output.

    `problems` are what `chsim check` would still report. `unavailable` rows are only on inactive replicas, and
    `added` rows came from detached/ although no part or entry of the table had their block numbers.
    `harms_rows` is false if nothing is duplicated, and the lost rows had no intact copy to begin with.
    """

    queues_drain: bool
    mutations_finish: bool
    replicas_agree: bool
    problems: list[str]
    lost: list[Range]
    duplicated: list[Range]
    unavailable: list[Range]
    added: list[Range]
    harms_rows: bool

    @property
    def is_cured(self) -> bool:
        return self.queues_drain and self.mutations_finish and self.replicas_agree and not self.problems


async def diagnose(stage: Stage) -> Diagnosis:
    return await diagnose_cluster(stage, stage.session, stage.incident.table.path)


async def diagnose_cluster(stage: SimulatedCluster, session: Session, scope: str) -> Diagnosis:
    """Inspect the simulated cluster as a real one. It has settled, so all pending work is overdue."""
    snapshot = await capture(session, scope, Detail.DIAGNOSIS)
    for name in stage.world.running:
        server = stage.server(name)
        await server.started.wait()
        rows = {table: (await server.scan(Scan("system", table))).to_pylist() for table in COLUMNS}
        snapshot.servers.append(server_report(name, rows))
    snapshot.time = EPOCH + stage.world.now()
    return Diagnosis(snapshot, 0)


def outcome_of(stage: Stage, diagnosis: Diagnosis, problems: list[str]) -> Outcome:
    """Compare the rows on the simulated replicas with those that the incident expects."""
    incident = stage.incident
    # A placeholder is always intact, but the real part cannot be read or fetched.
    damaged = Counter(incident.damaged.keys())
    held = {name: Counter(chain.from_iterable(parts)) - damaged for name, parts in stage.active_rows().items()}
    visible = set().union(*held.values())
    members = {replica.name for table in diagnosis.tables for replica in table.replicas}
    missing = _MissingRows(stage, incident.expected - visible, members, set(held))
    copies = {row: max(counts[row] for counts in held.values()) for row in visible}
    duplicated = {row: count for row, count in copies.items() if count > 1}
    return Outcome(
        queues_drain=_have_queues_drained(diagnosis),
        mutations_finish=_have_mutations_finished(diagnosis),
        replicas_agree=_are_equal(list(held.values())),
        problems=problems,
        lost=_ranges(stage, {row: missing.why_lost(row) for row in missing.lost}),
        duplicated=_ranges(stage, {row: f"stored {count} times" for row, count in duplicated.items()}),
        unavailable=_ranges(stage, {row: f"only on {listed(names)}" for row, names in missing.offline.items()}),
        added=_ranges(stage, dict.fromkeys(visible - incident.expected, "not part of the table before")),
        harms_rows=bool(duplicated) or missing.has_lost_intact_rows,
    )


class _MissingRows:
    """The expected rows that no replica serves, by where they are.

    `members` are the replicas in the znodes, and `serving` those whose active parts were read. A row on the disk of
    another member is `offline`, and returns with that replica. All other rows are `lost`.
    """

    def __init__(self, stage: Stage, rows: set[int], members: set[str], serving: set[str]) -> None:
        self._incident = stage.incident
        self.offline = _places(stage, rows - set(self._incident.damaged), sorted(members - serving), "")
        self.lost = rows - self.offline.keys()
        self._on_dropped_replicas = _places(stage, rows, sorted(set(stage.replicas) - members - serving), "")
        self._detached = _places(stage, rows, stage.replicas, DETACHED)

    @property
    def has_lost_intact_rows(self) -> bool:
        """Whether a lost row had an intact copy in the snapshot."""
        return any(row in self._incident.stored for row in self.lost - self._incident.damaged.keys())

    def why_lost(self, row: int) -> str:
        if row in self._incident.damaged:
            replica, part = self._incident.damaged[row]
            return f"no intact copy in the snapshot; part {part} on {replica} is damaged"
        if row in self._detached:
            return f"only in detached/ on {listed(self._detached[row])}"
        if row in self._on_dropped_replicas:
            return f"only on the disk of {listed(self._on_dropped_replicas[row])}, which is no longer a replica"
        return "deleted" if row in self._incident.stored else "already on no replica in the snapshot"


def _have_queues_drained(diagnosis: Diagnosis) -> bool:
    return not any(queue.entries for waits in diagnosis.waits for queue in waits.queues.values())


def _have_mutations_finished(diagnosis: Diagnosis) -> bool:
    return not any(progress.unfinished for waits in diagnosis.waits for progress in waits.mutations.values())


def _are_equal(replicas: list[Counter[int]]) -> bool:
    """Return whether all replicas have the same rows. Without a replica, nothing agrees."""
    return bool(replicas) and all(rows == replicas[0] for rows in replicas)


def _folders(stage: Stage, replica: str, below: str) -> Iterator[str]:
    image, path = stage.world.images[replica], f"{stage.folder}/{below}".rstrip("/")
    if not image.exists(path):
        return
    for name in image.names(path):
        if image.exists(f"{path}/{name}/checksums.txt") and not name.startswith("tmp"):
            yield f"{below}/{name}".lstrip("/")


def _places(stage: Stage, rows: set[int], replicas: list[str], below: str) -> dict[int, list[str]]:
    """Return for each of the rows the replicas whose disks have it in the table's directory or one below it."""
    found: dict[int, list[str]] = defaultdict(list)
    if not rows:  # the usual case, in which no disk needs to be read
        return found
    for replica in replicas:
        for row in rows & {row for folder in _folders(stage, replica, below) for row in stage.rows(replica, folder)}:
            found[row].append(replica)
    return found


def _ranges(stage: Stage, notes: dict[int, str]) -> list[Range]:
    by_note: dict[str, list[int]] = defaultdict(list)
    for row, note in notes.items():
        by_note[note].append(row)
    found = [(*each, note) for note, rows in by_note.items() for each in stage.incident.blocks.joined(rows)]
    return [Range(*each) for each in sorted(found)]
