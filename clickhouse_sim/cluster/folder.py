"""The folder of a cluster: what it is made of, where everything lies, and which process is whose.

cluster.json            members, ports, session timeout
lock                    held by the command that changes the cluster
pids/<member>.json      the process that runs the member (or ran it); `network` is the one between them, if any
logs/<member>.log       what it said
<member>/               its own data, with ready.json once it serves, and disk-full if that has stopped it
secret.hash             a salted hash of CHSIM_SECRET, if it was set
cuts.json               the links over which nothing passes

Pids, logs and data are those of processes; of containers their engine keeps them.
"""

from __future__ import annotations

import fcntl
import hashlib
import json
import os
from collections import deque
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from dataclasses import asdict, dataclass
from pathlib import Path
from urllib.parse import unquote

from clickhouse_sim.cluster.errors import ClusterError, ClusterUnreachable, UnknownMember
from clickhouse_sim.cluster.processes import ProcessId
from clickhouse_sim.cluster.settings import (
    Settings,
    decode_settings,
    encode_settings,
)
from coordinator.primitives.durability import sync_directory, sync_file
from replica.storage.parts.versioned_json import NewerFormat

NETWORK = "network"
"""The process between members whose links can be cut, which is none of them."""

DISK_FULL = "disk-full"

Link = tuple[str, str]
"""Two members that talk with each other, in the order of their names."""


def link_between(one: str, other: str) -> Link:
    first, last = sorted((one, other))
    return first, last


@dataclass(frozen=True, slots=True)
class Ready:
    """What a member writes about itself once it serves: its process and its addresses by name."""

    pid: int
    addresses: dict[str, str]

    @property
    def endpoint(self) -> str:
        return self.addresses["endpoint"]


@dataclass(frozen=True, slots=True)
class ClusterFolder:
    root: Path

    def settings(self) -> Settings:
        """Raises ClusterUnreachable when there is no cluster here, ClusterError when its file is broken."""
        path = self.root / "cluster.json"
        try:
            return decode_settings(path.read_bytes())
        except FileNotFoundError:
            raise ClusterUnreachable(f"there is no cluster in {self.root}: start one with chsim up") from None
        except NewerFormat as problem:
            raise ClusterError(f"{path} {problem}") from None
        except (ValueError, OSError) as problem:
            raise ClusterError(
                f"{path} cannot be read ({problem}). Correct the file or restore it from a backup; "
                "docs/reference/compatibility.md lists its keys"
            ) from None

    @property
    def project(self) -> str:
        """What containers of a cluster in this folder are called by, and no others on this machine."""
        return f"chsim-{hashlib.sha256(str(self.root.resolve()).encode()).hexdigest()[:8]}"

    def has_cluster(self) -> bool:
        return (self.root / "cluster.json").exists()

    def write_settings(self, settings: Settings) -> None:
        _replace_file(self.root / "cluster.json", encode_settings(settings))

    def forget_cluster(self) -> None:
        (self.root / "cluster.json").unlink(missing_ok=True)

    def cuts(self) -> list[Link]:
        """The links that are cut, sorted."""
        try:
            return sorted((str(one), str(other)) for one, other in json.loads(self._cuts_file.read_text()))
        except FileNotFoundError:
            return []
        except (ValueError, TypeError, OSError) as problem:
            raise ClusterError(f"{self._cuts_file} cannot be read ({problem}): remove it") from None

    def write_cuts(self, cuts: Iterable[Link]) -> None:
        if links := sorted(cuts):
            _write_json(self._cuts_file, links)
        else:  # `chsim down` must work on a full disk
            self._cuts_file.unlink(missing_ok=True)

    def require_member(self, name: str) -> None:
        members = self.settings().members
        if name not in members:
            raise UnknownMember(f"the cluster in {self.root} has no member {name}: it has {', '.join(members)}")

    def require_replica(self, name: str) -> None:
        """Raises UnknownMember, also for a member that is no replica."""
        replicas = self.settings().replica_names
        if name not in replicas:
            has = f"replicas are {', '.join(replicas)}" if len(replicas) > 1 else f"the only one is {replicas[0]}"
            raise UnknownMember(f"{name} is not a replica; {has}")

    def data(self, member: str) -> Path:
        return self.root / member

    def log(self, member: str) -> Path:
        return self.root / "logs" / f"{member}.log"

    def process(self, member: str) -> ProcessId | None:
        """The living process of a member, or None."""
        try:
            process = ProcessId(**json.loads(self._pid_file(member).read_text()))
        except (OSError, ValueError, TypeError):
            return None
        return process if process.is_alive else None

    def members_with_pid_files(self) -> list[str]:
        return sorted(path.stem for path in self.root.glob("pids/*.json"))

    def write_process(self, member: str, process: ProcessId) -> None:
        _write_json(self._pid_file(member), asdict(process))

    def write_ready(self, member: str, process: ProcessId, endpoint: str) -> None:
        """Say on behalf of a member that cannot do it itself that it serves."""
        _write_json(self.data(member) / "ready.json", asdict(Ready(process.pid, {"endpoint": endpoint})))

    def ready(self, member: str) -> Ready | None:
        """What the member's living process says of itself, or None when it does not run or does not serve yet."""
        process = self.process(member)
        if process is None:
            return None
        try:
            ready = Ready(**json.loads((self.data(member) / "ready.json").read_text()))
        except (OSError, ValueError, TypeError):
            return None
        return ready if ready.pid == process.pid else None

    def why_stopped(self, member: str) -> str:
        """See `MemberState.why_stopped`."""
        if not (self.data(member) / DISK_FULL).exists():
            return ""
        return (
            f"stopped because the disk of {self.data(member)} was full: free some space there, then start it with "
            f"chsim start {member}"
        )

    def last_log_lines(self, member: str, count: int = 5, offset: int = 0) -> str:
        try:
            with self.log(member).open(errors="replace") as lines:
                lines.seek(offset)
                return "".join(deque(lines, maxlen=count)).rstrip("\n")
        except OSError:
            return ""

    def known_members(self) -> list[str]:
        """Names to complete; none where there is no cluster."""
        try:
            return list(self.settings().members)
        except ClusterError:
            return []

    def known_tables(self) -> list[str]:
        """Names to complete: the tables of which a replica here keeps a definition, sorted."""
        definitions = self.root.glob("r*/data/metadata/default/*.json")
        return sorted({unquote(path.stem) for path in definitions})

    @contextmanager
    def locked(self) -> Iterator[None]:
        """Hold the folder for a change; ClusterError when another command is changing it."""
        for part in ("logs", "pids"):
            (self.root / part).mkdir(parents=True, exist_ok=True)
        with hold(self.root / "lock", f"another chsim is changing the cluster in {self.root}: try again"):
            yield

    @property
    def _cuts_file(self) -> Path:
        return self.root / "cuts.json"

    def _pid_file(self, member: str) -> Path:
        return self.root / "pids" / f"{member}.json"


@contextmanager
def hold(path: Path, refusal: str) -> Iterator[None]:
    """Hold a lock file for as long as the block lasts; ClusterError with that message when another process does."""
    with path.open("w") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise ClusterError(refusal) from None
        yield


def write_ready(folder: Path, **addresses: str) -> None:
    """Called by a member's own process once it serves: `ready.json` in its data folder, whole or not at all."""
    _write_json(folder / "ready.json", asdict(Ready(os.getpid(), addresses)))


def _write_json(path: Path, value: object) -> None:
    _replace_file(path, json.dumps(value).encode())


def _replace_file(path: Path, data: bytes) -> None:
    """Replace the file atomically: a power loss leaves the old or the new contents."""
    temporary = path.with_suffix(".tmp")
    try:
        with temporary.open("wb") as file:
            file.write(data)
            file.flush()
            sync_file(file.fileno())
    except OSError as problem:
        problem.filename = str(path)  # an error of `write` has none
        raise
    temporary.replace(path)
    sync_directory(path.parent)
