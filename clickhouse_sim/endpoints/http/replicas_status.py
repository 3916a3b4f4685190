"""The health check for load balancers (`ReplicasStatusHandler.cpp`)."""

from __future__ import annotations

from contextlib import suppress
from typing import Any

from clickhouse_sim.sql.servers import Member, Servers
from replica.api.errors import ClickHouseError
from replica.protocol.quoting import backquote_if_needed

_MIN_RELATIVE_DELAY_TO_MEASURE = 120
_MIN_RELATIVE_DELAY_TO_CLOSE = 300
_COLUMNS = ["database", "table", "zookeeper_path", "is_readonly", "absolute_delay"]


def replicas_status(servers: Servers) -> tuple[bool, str]:
    """Return whether every table is close to its most current replica, and one line per table. Blocks."""
    own, peers = _tables(servers, servers.local()), []
    if lagging := [table for table in own if table["absolute_delay"] >= _MIN_RELATIVE_DELAY_TO_MEASURE]:
        for member in servers.members():
            with suppress(ClickHouseError):  # a server that is down is not more current
                peers += [table for table in _tables(servers, member) if not table["is_readonly"]]
    healthy, report = True, ""
    for table in own:
        report += f"{backquote_if_needed(table['database'])}.{backquote_if_needed(table['table'])}:\t"
        if table["is_readonly"]:
            report += "is readonly. \n"
            continue
        delays = [peer["absolute_delay"] for peer in peers if peer["zookeeper_path"] == table["zookeeper_path"]]
        absolute = table["absolute_delay"]
        relative = absolute - min([absolute, *delays]) if table in lagging else 0
        healthy = healthy and relative < _MIN_RELATIVE_DELAY_TO_CLOSE
        report += f"Absolute delay: {absolute}. Relative delay: {relative}.\n"
    return healthy, report


def _tables(servers: Servers, member: Member) -> list[dict[str, Any]]:
    with servers.connect(member) as replica:
        rows = replica.scan("system", "replicas", _COLUMNS).to_pylist()
    return [{n: v.decode(errors="replace") if isinstance(v, bytes) else v for n, v in row.items()} for row in rows]
