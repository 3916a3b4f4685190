"""What identifies a server: its configuration, its stored UUID and its process."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field

from replica.api.commands import CreateTable
from replica.api.errors import BadArguments, NotImplementedInModel, ReplicaAlreadyExists
from replica.definition.metadata.settings import ServerSettings
from replica.protocol.macros import ConfiguredNames, expanded_where_known
from replica.protocol.topology import Topology
from replica.storage.runtime.environment import Chance, Environment
from replica.storage.runtime.randomness import new_uuid, random_bits

SERVER_UUID_FILE = "uuid"


@dataclass(frozen=True, slots=True)
class ServerConfig:
    """A server's macro values, client port and settings.

    With `preserves_rows`, no merge applies TTL, and merging engines merge only on OPTIMIZE. The rows of a table
    then do not depend on when background merges run.

    `topology` returns the current layout of the clusters. Without shards in it, the server is its only member.
    """

    name: str
    shard: str = "01"
    tcp_port: int = 0
    settings: ServerSettings = field(default_factory=ServerSettings)
    preserves_rows: bool = False
    names: ConfiguredNames = field(default_factory=ConfiguredNames)
    topology: Callable[[], Topology] = Topology
    native_port: int = 0

    @property
    def macros(self) -> dict[str, str]:
        """The macros for paths and names. See `require_confirmed_macros`."""
        return {**self.topology().configured.unconfirmed_macros, **self.confirmed_macros}

    @property
    def confirmed_macros(self) -> dict[str, str]:
        """The macros in system.macros."""
        own = {"shard": self.shard, "replica": self.name}
        configured = {name: expanded_where_known(value, own) for name, value in self.names.macros.items()}
        known = self.topology().macros_of(self.name)
        return {**{name: own.get(name, value) for name, value in known.items()}, "replica": self.name, **configured}

    def require_confirmed_macros(self, table: CreateTable) -> None:
        """Raise BadArguments if a macro that is known for one server only would decide which servers are replicas.

        Its value does not matter next to a macro that distinguishes the shards or the replicas.
        """
        topology = self.topology()
        has_shards = len(set(map(topology.shard_of, topology.servers))) > 1
        unconfirmed = sorted(topology.configured.unconfirmed_macros.keys() - self.names.macros.keys())
        for text, own, matters in (
            (table.zookeeper_path, "shard", has_shards),
            (table.replica_name, "replica", True),
        ):
            spelled = expanded_where_known(text, self.names.macros)
            if matters and f"{{{own}}}" not in spelled:
                for name in (macro for macro in unconfirmed if f"{{{macro}}}" in spelled):
                    raise BadArguments(
                        f"The configuration has the macro {name} of one server only, and {text!r} depends on whether "
                        f"the others share it. Give each server's macros, or add --macro {name}={{{own}}} if it "
                        f"differs and --macro {name}={self.macros[name]} if it does not (in Python, macros=)"
                    )

    def require_distinct_replica(self, table: CreateTable) -> None:
        """Raise ReplicaAlreadyExists if the configured macros give another server the same path and replica name.

        Here {replica} is the server's name, which would hide the conflict. For the same reason, raise
        NotImplementedInModel if the servers would share the table through {replica} in its path.
        """
        if alike := self._sharing(f"{table.zookeeper_path}/replicas/{table.replica_name}"):
            raise ReplicaAlreadyExists(
                f"The macros of {alike}: give each its own <replica>, or add a macro in which they differ to the "
                "path or the replica name"
            )
        if alike := self._sharing(table.zookeeper_path):
            raise NotImplementedInModel(
                f"The macros of {alike}, but here {{replica}} differs on each server: use another macro in the path"
            )

    def _sharing(self, path: str) -> str:
        """Describe the servers for which only the configured {replica} makes `path` the same as for this one."""
        topology = self.topology()
        namesakes = topology.configured.namesakes
        spelled = expanded_where_known(path, self.names.macros)
        if self.name not in namesakes or "{replica}" not in spelled:
            return ""
        paths = {
            server: expanded_where_known(spelled, {**topology.macros_of(server), "replica": replica})
            for server, replica in namesakes.items()
        }
        alike = [topology.labels[server] for server, expanded in paths.items() if expanded == paths[self.name]]
        return f"{' and '.join(alike)} give each of them the path {paths[self.name]}" if len(alike) > 1 else ""


async def load_server_uuid(environment: Environment) -> str:
    """Return the server's UUID, generating and storing it at the first start."""
    disk = environment.disk
    if not await disk.exists(SERVER_UUID_FILE):
        await disk.write(f"{SERVER_UUID_FILE}.tmp", new_uuid(environment.chance).encode())
        await disk.fsync(f"{SERVER_UUID_FILE}.tmp")
        await disk.rename(f"{SERVER_UUID_FILE}.tmp", SERVER_UUID_FILE, fsync=True)
    return (await disk.read(SERVER_UUID_FILE)).decode()


def new_process_identifier(chance: Chance) -> str:
    """Return the value for this process's `is_active` znodes."""
    return f"pid: {chance.choose('pid', range(1, 1 << 22))}, random: {random_bits(chance, 64)}"
