"""What identifies a server: its configuration, its stored UUID and its process."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field

from replica.metadata.settings import ServerSettings
from replica.protocol.macros import DEFAULT_MACROS, ConfiguredNames, expanded_where_known
from replica.protocol.topology import Topology
from replica.runtime.environment import Chance, Environment
from replica.runtime.randomness import new_uuid, random_bits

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

    @property
    def macros(self) -> dict[str, str]:
        own = {"shard": self.shard, "replica": self.name}
        configured = {name: expanded_where_known(value, own) for name, value in self.names.macros.items()}
        return {**DEFAULT_MACROS, **self.topology().macros.get(self.name, {}), **own, **configured}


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
