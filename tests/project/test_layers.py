"""A module imports only from its own layer and from those below it."""

from functools import cache

from tests.project.sources import source
from tests.support.paths import ROOT

# From the bottom up.
PACKAGES = {
    "coordinator": "_aliases _moved __init__ primitives api core wire service clients",
    "replica": """
        _moved __init__ api protocol hashing schema sql_engine expression dedup metadata runtime storage transfer
        telemetry keeper scheduling state quorum mutations operations replication insert distributed merges membership
        async_insert partition_commands part_moves alter background refresh ddl_queue database system_tables
        engines service
    """,
    "clickhouse_sim": """
        _moved _imports __init__ terminal timeline
        access client formats sql ingest cluster web inspector faults endpoints daemons
        simulation.__init__ simulation.world simulation.model simulation.frames simulation.harness simulation.faults
        simulation.properties simulation.workloads simulation.ingest simulation.scenarios simulation.runners
        simulation.rehearsal simulation.reports simulation.playground
        testing.selector testing.connections testing.stored_schema
        testing.replica_host testing.replica_set testing.cluster
        verify.__init__ verify.options verify.coverage verify.report verify.reports verify.history verify.plan
        verify.oracle verify.explain verify.backends
        verify.run.process verify.run.services verify.run.daemon verify.run.redelivery verify.run.feed
        verify.run.observe verify.run.time_limit verify.run.confirmation
        verify.run.search.knowledge verify.run.search.triggers verify.run.search
        verify.run.scheduling verify.run verify.services verify.remarks verify.verification verify.merging
        cli.__init__ cli.output cli.actions cli.commands cli._released cli.main cli.entry testing __main__
    """,
}
LAYERS = [f"{package}.{layer}" for package, layers in PACKAGES.items() for layer in layers.split()]


@cache
def layer_of(name):
    return next((index for index, layer in enumerate(LAYERS) if f"{name}.".startswith(f"{layer}.")), None)


def modules(*folders):
    for folder in folders:
        for path in sorted((ROOT / folder).rglob("*.py")):
            yield ".".join(path.relative_to(ROOT).with_suffix("").parts), path


def test_every_module_belongs_to_a_layer():
    assert [name for name, _ in modules(*PACKAGES) if layer_of(name) is None] == []


def test_imports_only_go_down():
    upward = [
        (name, target)
        for name, path in modules(*PACKAGES)
        for target in source(path).imports
        if (layer_of(target) or layer_of(f"{target.partition('.')[0]}.__init__") or 0) > layer_of(name)
    ]
    assert upward == []


def test_only_the_backends_of_verify_import_the_model():
    """The others use its vocabulary: commands, errors, the names of faults, and rules that need no server."""
    shared = "replica.api replica.protocol replica.dedup replica.schema clickhouse_sim.faults.catalog "
    shared += "clickhouse_sim.sql.script clickhouse_sim.sql.table_name clickhouse_sim.access.redaction "
    shared += "clickhouse_sim.terminal clickhouse_sim.timeline clickhouse_sim.cluster.processes clickhouse_sim._"
    backend = "clickhouse_sim.verify.backends"
    imports = [
        (name, target)
        for name, path in modules("clickhouse_sim/verify")
        for target in source(path).imports
        if "." in target and target.partition(".")[0] in PACKAGES and not name.startswith(backend)
    ]
    assert [pair for pair in imports if not pair[1].startswith((*shared.split(), "clickhouse_sim.verify"))] == []
    users = {name for name, target in imports if target.startswith((f"{backend}.model", f"{backend}.server"))}
    assert users == {"clickhouse_sim.verify.verification"}


def test_the_scheduler_of_verify_reaches_the_outside_only_through_ports():
    allowed = {"__future__", "collections", "contextlib", "dataclasses", "enum", "itertools", "math", "typing"}
    imports = {
        target for _, path in modules("clickhouse_sim/verify/run/scheduling") for target in source(path).imports
    }
    assert {target.partition(".")[0] for target in imports} <= {*allowed, "clickhouse_sim"}
    assert [target for target in imports if target.startswith("clickhouse_sim.verify.run.process")] == []
