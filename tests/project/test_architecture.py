"""Modules have no import cycles, the core is free of I/O, and only named adapters reach the operating system."""

from __future__ import annotations

from graphlib import TopologicalSorter
from pathlib import Path

import pytest

from tests.project.sources import source
from tests.support.paths import ROOT

PACKAGES = ["coordinator", "replica", "clickhouse_sim"]  # from the bottom up

# Plain synchronous code: what it needs comes in, what it decides goes out.
PURE_CORE = [
    "coordinator/core/tree.py",
    "coordinator/core/sessions.py",
    "coordinator/core/watches.py",
    "coordinator/core/processor.py",
    "coordinator/wire/jute.py",
    "coordinator/wire/protocol.py",
    "replica/protocol/part_name.py",
    "replica/protocol/part_set.py",
    "replica/protocol/log_entry.py",
    "replica/replication/scheduling/execution_order.py",
    "replica/replication/scheduling/queue.py",
    "replica/replication/scheduling/selection.py",
    "replica/definition/metadata/partition.py",
    "replica/definition/metadata/partition_id.py",
    "replica/protocol/znodes.py",
    "replica/replication/async_insert/buffers.py",
    "replica/replication/async_insert/busy_timeout.py",
    "replica/replication/insert/batch_outcomes.py",
    "replica/replication/quorum/status.py",
    "clickhouse_sim/ingest/gateway/errors.py",
    "clickhouse_sim/ingest/gateway/gateway.py",
    "clickhouse_sim/ingest/gateway/identity.py",
    "clickhouse_sim/ingest/gateway/ledger.py",
    "clickhouse_sim/ingest/gateway/monitor_routes.py",
    "clickhouse_sim/ingest/gateway/statistics.py",
    "clickhouse_sim/ingest/gateway/window_memory.py",
    "clickhouse_sim/ingest/gateway/windows.py",
    *(
        f"clickhouse_sim/ingest/partition_log/{name}.py"
        for name in (
            *("cache", "consume", "defaults", "errors", "fusion", "hash_blocks", "hash_search", "identity"),
            *("messages", "push", "retention", "settings", "soft_map", "sql_transaction", "storage", "validation"),
        )
    ),
    *(str(path.relative_to(ROOT)) for path in (ROOT / "replica" / "definition" / "expression").glob("*.py")),
    *(str(path.relative_to(ROOT)) for path in (ROOT / "replica" / "schema").rglob("*.py")),
    *(str(path.relative_to(ROOT)) for path in (ROOT / "replica" / "dedup").glob("*.py")),
    *(str(path.relative_to(ROOT)) for path in (ROOT / "replica" / "hashing").glob("*.py")),
]
OUTSIDE = {
    *("asyncio", "time", "random", "secrets", "socket", "os", "threading", "subprocess", "uuid", "concurrent"),
    *("sqlite3", "psycopg", "http"),
}

# The adapters of replica/ that may reach past the ports, and to what.
ADAPTERS = {
    "replica/storage/runtime/randomness.py": {"random", "uuid"},  # a UUID's bits are drawn through the port
    "replica/protocol/part_move.py": {"uuid"},  # only parses them
    "replica/storage/runtime/insert_memory.py": {"threading"},  # the threads of the endpoints share it
    "replica/storage/runtime/clock.py": {"time"},
    "replica/definition/sql_engine/channel.py": {"socket"},
    "replica/definition/sql_engine/child.py": {"os", "socket", "threading", "time"},
    "replica/definition/sql_engine/connection.py": {"threading"},
    "replica/definition/sql_engine/engine.py": {"os", "threading"},
    "replica/definition/sql_engine/functions.py": {"threading"},
    "replica/definition/sql_engine/memo.py": {"os", "threading"},
    "replica/definition/sql_engine/json_arguments.py": {"secrets"},
    "replica/definition/sql_engine/landlock.py": {"os"},
    "replica/definition/sql_engine/process.py": {"os", "socket", "subprocess", "threading"},
    "replica/server/service/flight_endpoint.py": {"concurrent"},
    "replica/storage/parts/disk.py": {"os", "threading"},
    "replica/storage/parts/stored_names.py": {"os", "threading"},
    "replica/storage/transfer/flight_host.py": {"concurrent", "os", "socket", "threading"},
    "replica/storage/transfer/flight_transfer.py": {"threading"},
    "replica/storage/runtime/thread_pool.py": {"concurrent", "threading"},
}
PORTS = {"time", "random", "secrets", "socket", "os", "threading", "subprocess", "uuid", "concurrent"}


def modules(package: str) -> list[Path]:
    return sorted((ROOT / package).rglob("*.py"))


def imported(path: Path) -> set[str]:
    """Return the top-level name of everything that a module imports."""
    return {name.partition(".")[0] for name in source(path).imports}


def name_of(path: Path) -> str:
    return ".".join(path.relative_to(ROOT).with_suffix("").parts).removesuffix(".__init__")


def needed(path: Path, known: set[str]) -> set[str]:
    """Return the project's modules that this one imports when it loads, and their parent packages."""
    found = set()
    for target in source(path).eager_imports:
        steps = target.split(".")
        found.update(".".join(steps[:end]) for end in range(1, len(steps) + 1))
    own = name_of(path)
    return {name for name in found & known if not f"{own}.".startswith(f"{name}.")}


@pytest.mark.parametrize("package", PACKAGES)
def test_no_two_modules_need_each_other(package: str) -> None:
    """Else neither can be understood, nor tested, without the other; nor is it clear which is imported first."""
    paths = {name_of(path): path for path in modules(package)}
    order = TopologicalSorter({name: needed(path, set(paths)) for name, path in paths.items()})
    assert set(order.static_order()) == set(paths)


@pytest.mark.parametrize("module", PURE_CORE)
def test_the_core_is_free_of_io(module: str) -> None:
    for_a_lock = {"threading"} if module.endswith("gateway/gateway.py") else set()  # its callers may be threads
    assert imported(ROOT / module) & OUTSIDE == for_a_lock


def test_the_core_calls_the_sql_engine_only_from_the_documented_modules() -> None:
    callers = [
        module
        for module in PURE_CORE
        if any(name.startswith("replica.definition.sql_engine.") for name in source(ROOT / module).imports)
    ]
    assert sorted(callers) == [
        "replica/definition/expression/engine_evaluator.py",
        "replica/definition/expression/key.py",
    ]


def test_replicas_reach_the_outside_through_their_ports() -> None:
    reaching = {}
    for path in modules("replica"):
        name = str(path.relative_to(ROOT))
        if past := (imported(path) & PORTS) - ADAPTERS.get(name, set()):
            reaching[name] = past
    assert reaching == {}


def test_every_public_module_says_what_it_is_for() -> None:
    silent = [
        str(path.relative_to(ROOT))
        for package in PACKAGES
        for path in modules(package)
        if path.name != "__main__.py" and not source(path).docstring
    ]
    assert silent == []


def test_asyncio_shield_is_not_used() -> None:
    """`asyncio.shield` takes other steps on other Pythons, and then a seed is another history there."""
    every = (path for package in PACKAGES for path in modules(package))
    assert [str(path.relative_to(ROOT)) for path in every if "asyncio.shield(" in path.read_text()] == []
