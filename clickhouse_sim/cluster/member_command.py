"""The arguments of `chsim` that serve a member, wherever it runs."""

from __future__ import annotations

import json

from clickhouse_sim.cluster import zookeeper
from clickhouse_sim.cluster.settings import COORDINATOR, Settings

_MIN_TICK_MS, _MAX_TICK_MS = 10, 60_000  # the range of `chsim coordinator serve --tick-ms`


def service_arguments(settings: Settings, member: str, data: str) -> list[str]:
    """Return the arguments of the built-in coordinator or of a replica, with its data in the folder `data`.

    Where it listens is the caller's to say; replicas begin with different servers of an ensemble.
    """
    if member == COORDINATOR:
        # With four ticks to the timeout, the coordinator grants it: sessions last from 2 to 20 ticks.
        tick_ms = min(max(_MIN_TICK_MS, round(settings.session_timeout * 1000 / 4)), _MAX_TICK_MS)
        return ["coordinator", "serve", "--dir", data, "--tick-ms", str(tick_ms)]
    address = zookeeper.beginning_with(settings.coordinator_address, settings.replica_names.index(member))
    return [
        *("replica", "serve", "--name", member, "--zookeeper", address, "--dir", data),
        *("--session-timeout", str(settings.session_timeout)),
        *(f"--setting={name}={value}" for name, value in sorted(settings.server_settings.items())),
        *(f"--cluster={name}" for name in settings.clusters),
        *(f"--macro={name}={value}" for name, value in sorted(settings.macros.items())),
        *([f"--layout={json.dumps(settings.layout)}"] if settings.layout else []),
    ]
