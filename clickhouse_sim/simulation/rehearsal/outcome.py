"""The state of the table at the end of one run."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import chain

from clickhouse_sim.inspector.diagnosis.diagnosis import Diagnosis
from clickhouse_sim.inspector.diagnosis.wording import listed
from clickhouse_sim.inspector.sources.capture import Detail, capture
from clickhouse_sim.inspector.sources.recheck import add_restored_ids
from clickhouse_sim.inspector.sources.system_tables import COLUMNS, server_report
from clickhouse_sim.simulation.harness.cluster import SimulatedCluster
from clickhouse_sim.simulation.rehearsal.stage import Stage
from clickhouse_sim.simulation.world.clock import EPOCH
from coordinator.api import Session
from replica.storage.file_names import DETACHED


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
        rows = {table: (await server.scan("system", table)).to_pylist() for table in COLUMNS}
        snapshot.servers.append(server_report(name, rows))
    await add_restored_ids(session, snapshot)
    snapshot.time = EPOCH + stage.world.now()
    return Diagnosis(snapshot, 0)


def outcome_of(stage: Stage, diagnosis: Diagnosis, problems: list[str]) -> Outcome:
    incident = stage.incident
    # A placeholder is always intact, but the real part cannot be read or fetched.
    damaged = Counter(incident.damaged.keys())
    held = {name: Counter(chain.from_iterable(parts)) - damaged for name, parts in stage.active_rows().items()}
    visible = set().union(*held.values())
    members = {each.name for table in diagnosis.tables for each in table.replicas}
    missing = incident.expected - visible
    offline = _places(stage, missing - set(damaged), sorted(members - set(held)), "")
    dropped = _places(stage, missing, sorted(set(stage.replicas) - members - set(held)), "")
    detached = _places(stage, missing, stage.replicas, DETACHED)

    def why_lost(row: int) -> str:
        if row in damaged:
            replica, part = incident.damaged[row]
            return f"no intact copy in the snapshot; part {part} on {replica} is damaged"
        if row in detached:
            return f"only in detached/ on {listed(detached[row])}"
        if row in dropped:
            return f"only on the disk of {listed(dropped[row])}, which is no longer a replica"
        return "deleted" if row in incident.stored else "already on no replica in the snapshot"

    copies = {row: max(each[row] for each in held.values()) for row in visible}
    lost = missing - offline.keys()
    return Outcome(
        not any(queue.entries for waits in diagnosis.waits for queue in waits.queues.values()),
        not any(each.unfinished for waits in diagnosis.waits for each in waits.mutations.values()),
        bool(held) and all(each == next(iter(held.values())) for each in held.values()),
        problems,
        _ranges(stage, {row: why_lost(row) for row in lost}),
        _ranges(stage, {row: f"stored {count} times" for row, count in copies.items() if count > 1}),
        _ranges(stage, {row: f"only on {listed(names)}" for row, names in offline.items()}),
        _ranges(stage, dict.fromkeys(visible - incident.expected, "not part of the table before")),
        any(count > 1 for count in copies.values()) or any(row in incident.stored for row in lost - damaged.keys()),
    )


def _folders(stage: Stage, replica: str, below: str) -> Iterator[str]:
    image, path = stage.world.images[replica], f"{stage.folder}/{below}".rstrip("/")
    for name in image.names(path) if image.exists(path) else ():
        if image.exists(f"{path}/{name}/checksums.txt") and not name.startswith("tmp"):
            yield f"{below}/{name}".lstrip("/")


def _places(stage: Stage, rows: set[int], replicas: list[str], below: str) -> dict[int, list[str]]:
    """Return for each of the rows the replicas whose disks have it in the table's directory or one below it."""
    found: dict[int, list[str]] = defaultdict(list)
    for replica in replicas if rows else ():
        for row in rows & {row for folder in _folders(stage, replica, below) for row in stage.rows(replica, folder)}:
            found[row].append(replica)
    return found


def _ranges(stage: Stage, notes: dict[int, str]) -> list[Range]:
    by_note: dict[str, list[int]] = defaultdict(list)
    for row, note in notes.items():
        by_note[note].append(row)
    found = [(*each, note) for note, rows in by_note.items() for each in stage.incident.blocks.joined(rows)]
    return [Range(*each) for each in sorted(found)]
