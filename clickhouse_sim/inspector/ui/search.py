"""Search everything that the overview has read."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from clickhouse_sim.inspector.diagnosis.diagnosis import Diagnosis
from clickhouse_sim.inspector.diagnosis.remedies.cautions import caution
from clickhouse_sim.inspector.sources.snapshot import Row
from clickhouse_sim.inspector.ui.ddl_views import ddl_logs, log_name
from clickhouse_sim.inspector.ui.harm import Harm, pending
from clickhouse_sim.inspector.ui.lists import ROWS, matcher, paged
from clickhouse_sim.inspector.ui.views import replica_state, wait_texts
from replica.protocol.part_name import PartName
from replica.protocol.plurals import listed

_EXAMPLES = 8


class _Hit(NamedTuple):
    """`route` has the parameters of the view that shows it. `hidden` is searched but not shown."""

    name: str
    place: str
    detail: str
    route: dict[str, str]
    hidden: Sequence[str] = ()


def search_view(diagnosis: Diagnosis, found: Sequence[Harm], query: str, section: str, page: int) -> Row:
    """Return the first hits of each section, or one page of `section`."""
    sections = {
        "Tables and DDL logs": _places(diagnosis),
        "Causes": _causes(found),
        "Replicas": _replicas(diagnosis),
        "Entries and mutations": _entries(diagnosis),
        "DDL tasks": _tasks(diagnosis),
        "Parts": _parts(diagnosis),
    }
    matches, results = matcher(query), []
    for name, hits in sections.items():
        if section in ("", name):
            kept = [hit for hit in hits if matches(hit.name, hit.place, hit.detail, *hit.hidden)]
            results.append({"name": name, **paged(kept, page, _row, ROWS if section else _EXAMPLES)})
    return {"sections": [each for each in results if each["total"]]}


def _row(hit: _Hit) -> Row:
    return {
        "name": hit.name,
        "place": hit.place,
        "detail": hit.detail,
        "caution": caution(hit.detail),
        "route": hit.route,
    }


def _places(diagnosis: Diagnosis) -> Iterator[_Hit]:
    for table in diagnosis.tables:
        names = [".".join(each.table_name) for each in table.replicas if each.table_name]
        yield _Hit(table.name, "Table", table.path, {"table": table.path}, names)
    for log in ddl_logs(diagnosis):
        yield _Hit(log.path, log_name(log), "", {"ddl": log.path})


def _causes(found: Sequence[Harm]) -> Iterator[_Hit]:
    for each in (member for harm in found for member in harm.members):
        route = {"cause": each.kind, "path": each.zookeeper_path}
        place = " on ".join(filter(None, [each.table or each.zookeeper_path, each.replica]))
        yield _Hit(each.kind, place, each.evidence, route)


def _replicas(diagnosis: Diagnosis) -> Iterator[_Hit]:
    for table in diagnosis.tables:
        for replica in table.replicas:
            yield _Hit(replica.name, table.name, replica_state(replica), {"table": table.path}, [replica.path])
    for queue in diagnosis.ddl_queues:
        yield from (_Hit(host, queue.path, log_name(queue), {"ddl": queue.path}) for host in queue.hosts)
    for log in diagnosis.databases:
        yield from (_Hit(each.name, log.path, log_name(log), {"ddl": log.path}) for each in log.replicas)


def _entries(diagnosis: Diagnosis) -> Iterator[_Hit]:
    for waits in diagnosis.waits:
        for replica in waits.table.replicas:
            for wait in pending(waits, replica):
                name, kind, part, *rest = wait_texts(wait)
                route = {"view": "entries", "table": waits.table.path, "replica": replica.name, "filter": name}
                place = f"{waits.table.name} on {replica.name}"
                yield _Hit(name, place, f"{kind} {part}".strip() + f": {wait.cause.kind}", route, rest)


def _tasks(diagnosis: Diagnosis) -> Iterator[_Hit]:
    for log in ddl_logs(diagnosis):
        for task in log.tasks:
            yield _Hit(task.name, log.path, task.query or task.problem, {"ddl": log.path, "filter": task.name})


def _parts(diagnosis: Diagnosis) -> Iterator[_Hit]:
    for table in diagnosis.tables:
        holders: dict[PartName, list[str]] = defaultdict(list)
        for replica in table.replicas:
            for part in replica.registered:
                holders[part].append(replica.name)
        for part, names in holders.items():
            yield _Hit(str(part), table.name, f"registered on {listed(names, 10)}", {"table": table.path})
