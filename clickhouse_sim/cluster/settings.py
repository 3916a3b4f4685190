"""The settings of a cluster and their stored form, `cluster.json`."""

from __future__ import annotations

import math
from dataclasses import MISSING, asdict, dataclass, field, fields
from enum import StrEnum
from typing import Any

from coordinator.primitives.addresses import split_address
from replica.protocol.topology import Topology
from replica.storage.parts import versioned_json

FORMAT_VERSION = 1
_MAX_MEMBERS = 10_000

COORDINATOR = "coordinator"
ZOOKEEPER = "zookeeper"  # the member name of an external ZooKeeper
LOOPBACK = "127.0.0.1"


class Backend(StrEnum):
    """What runs the members."""

    PROCESS = "process"
    DOCKER = "docker"
    COMPOSE = "compose"
    ELSEWHERE = "elsewhere"


@dataclass(frozen=True, slots=True)
class Settings:
    """The contents of `cluster.json`.

    `zookeeper` is the address of the ZooKeeper in use, or empty for the embedded coordinator. `zookeeper_servers` of
    its servers are members of the cluster (0 if it is external); with `keeper` they are ClickHouse Keepers.
    `server_settings` holds the replicas' non-default settings. Links between processes can be cut only if the cluster
    is `partitionable`; links between containers always can.
    `clusters` and `macros` are the replicas' `ConfiguredNames`. `replicas` counts the servers of all shards, and
    `layout` is the record of their `Topology`, or empty for one shard.

    Containers are labelled with `project`, and their addresses are those inside the container network. `endpoints`
    maps the names of replicas that run elsewhere to their addresses.
    """

    replicas: int
    session_timeout: float
    coordinator_port: int
    zookeeper: str = ""
    zookeeper_servers: int = 0
    server_settings: dict[str, str] = field(default_factory=dict)
    keeper: bool = False
    backend: Backend = Backend.PROCESS
    project: str = ""
    endpoints: dict[str, str] = field(default_factory=dict)
    partitionable: bool = False
    clusters: list[str] = field(default_factory=list)
    macros: dict[str, str] = field(default_factory=dict)
    layout: dict[str, Any] = field(default_factory=dict)

    def __post_init__(self) -> None:
        object.__setattr__(self, "backend", Backend(self.backend))

    @property
    def replica_names(self) -> tuple[str, ...]:
        return tuple(self.endpoints) or tuple(f"r{number}" for number in range(1, self.replicas + 1))

    @property
    def topology(self) -> Topology:
        return Topology.from_record(self.layout) if self.layout else Topology.one_shard(self.replica_names)

    @property
    def coordinator_names(self) -> tuple[str, ...]:
        """The members that coordinate."""
        if self.zookeeper:
            kind = "keeper" if self.keeper else "zk"
            return tuple(f"{kind}{number}" for number in range(1, self.zookeeper_servers + 1))
        return (COORDINATOR,)

    @property
    def members(self) -> tuple[str, ...]:
        """All members in start order: coordinators first."""
        return (*self.coordinator_names, *self.replica_names)

    @property
    def coordinator_address(self) -> str:
        """The address that replicas connect to."""
        host = LOOPBACK if self.backend is Backend.PROCESS else COORDINATOR
        return self.zookeeper or f"{host}:{self.coordinator_port}"

    @property
    def coordinators(self) -> dict[str, str]:
        """The address of each server that coordinates, and the member that it is, or ZOOKEEPER."""
        servers = self.coordinator_address.partition("/")[0].split(",")
        return dict(zip(servers, self.coordinator_names or [ZOOKEEPER] * len(servers), strict=True))


def encode_settings(settings: Settings) -> bytes:
    return versioned_json.encode(asdict(settings), FORMAT_VERSION)


def decode_settings(data: bytes) -> Settings:
    """Parse `cluster.json`, which may be written by hand. Raises NewerFormat, and ValueError naming the bad key."""
    record = versioned_json.decode(data, FORMAT_VERSION)
    for key, value in record.items():
        _check_value(key, value)
    for each in fields(Settings):
        if each.default is MISSING and each.default_factory is MISSING and each.name not in record:
            raise ValueError(f"the key {each.name!r} is missing")
    record.get("server_settings", {}).pop("strict", None)  # a setting of chsim 0.7
    settings = Settings(**record)
    if set(settings.topology.servers) != set(settings.replica_names):
        raise ValueError(f"'layout' must name exactly the servers {', '.join(settings.replica_names)}")
    if settings.zookeeper_servers:
        servers = settings.zookeeper.partition("/")[0].split(",")
        if len(servers) != settings.zookeeper_servers or not all(map(_is_address, servers)):
            raise ValueError("'zookeeper' must list one HOST:PORT for each of the 'zookeeper_servers'")
    if settings.backend is Backend.ELSEWHERE:
        if not settings.zookeeper:
            raise ValueError("the backend 'elsewhere' needs the coordinator's HOST:PORT in 'zookeeper'")
        if missing := [name for name in settings.members if name not in settings.endpoints]:
            raise ValueError(f"'endpoints' has no HOST:PORT for {', '.join(missing)}")
    return settings


def _check_value(key: str, value: Any) -> None:
    match key:
        case "replicas" | "zookeeper_servers":
            least = 1 if key == "replicas" else 0
            valid = type(value) is int and least <= value <= _MAX_MEMBERS
            expected = f"an integer from {least} to {_MAX_MEMBERS}"
        case "coordinator_port":
            valid, expected = type(value) is int and 0 <= value < 65536, "a port number"
        case "session_timeout":
            valid, expected = type(value) in (int, float) and 0 < value < math.inf, "a positive number of seconds"
        case "zookeeper" | "project":
            valid, expected = isinstance(value, str), "a string"
        case "backend":
            valid, expected = value in list(Backend), f"one of {', '.join(Backend)}"
        case "keeper" | "partitionable":
            valid, expected = isinstance(value, bool), "true or false"
        case "server_settings":
            valid = isinstance(value, dict) and all(isinstance(each, str | int | float) for each in value.values())
            expected = "an object of setting names and values"
        case "clusters":
            valid = isinstance(value, list) and all(isinstance(each, str) for each in value)
            expected = "a list of names"
        case "macros":
            valid = isinstance(value, dict) and all(isinstance(each, str) for each in value.values())
            expected = "an object of macro names and strings"
        case "layout":
            valid, expected = isinstance(value, dict), "an object with the key 'shards'"
        case "endpoints":
            valid = isinstance(value, dict) and all(map(_is_address, value.values()))
            expected = "an object of replica names and HOST:PORT addresses"
        case _:
            raise ValueError(f"the key {key!r} is unknown")
    if not valid:
        raise ValueError(f"{key!r} must be {expected}")


def _is_address(value: object) -> bool:
    try:
        split_address(str(value))
    except ValueError:
        return False
    return True
