"""Choose the server time zone of this process.

A process has one, because its servers share the SQL engine and the compiled expressions.
"""

from __future__ import annotations

import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager

from clickhouse_sim.sql.query.mirror.cache import MIRRORS
from replica.api.errors import BadArguments
from replica.definition.sql_engine.engine import ENGINE
from replica.protocol.time_zone import SERVER_ZONE

_LOCK = threading.Lock()
_HOLDERS: list[str] = []


def use_server_zone(zone: str) -> None:
    """Change the zone. No statement may be running."""
    if zone == SERVER_ZONE.name:
        return
    SERVER_ZONE.name = zone
    MIRRORS.stop_engines()
    ENGINE.stop()
    # A compiled expression has its constants in the zone of its compilation.
    for name, module in list(sys.modules.items()):
        if name.startswith(("replica.", "clickhouse_sim.")):
            for value in list(vars(module).values()):
                if hasattr(type(value), "cache_clear"):
                    value.cache_clear()


@contextmanager
def holding_server_zone(zone: str) -> Iterator[None]:
    """Use a zone until its last holder ends, and then UTC again. Raises BadArguments while another zone is held."""
    with _LOCK:
        if _HOLDERS and _HOLDERS[0] != zone:
            raise BadArguments(
                f"This process has an open cluster with the timezone {_HOLDERS[0]}, so it cannot run one with "
                f"{zone}: close that cluster first, or give both the same timezone"
            )
        use_server_zone(zone)
        _HOLDERS.append(zone)
    try:
        yield
    finally:
        with _LOCK:
            _HOLDERS.pop()
            if not _HOLDERS:
                use_server_zone("UTC")
