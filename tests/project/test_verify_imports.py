"""Rules for the imports of verify, besides the layers in pyproject.toml."""

from tests.project.sources import source
from tests.support.paths import ROOT

PACKAGES = ("coordinator", "replica", "clickhouse_sim")
VERIFY = "clickhouse_sim.verify"


def modules(*folders):
    for folder in folders:
        for path in sorted((ROOT / folder).rglob("*.py")):
            yield ".".join(path.relative_to(ROOT).with_suffix("").parts), path


def test_only_the_modules_of_verify_that_reach_servers_import_the_model():
    """The others use its vocabulary: commands, errors, the names of faults, and rules that need no server."""
    shared = "replica.api replica.protocol replica.dedup replica.schema clickhouse_sim.faults.catalog "
    shared += "clickhouse_sim.sql.text.lexer clickhouse_sim.sql.text.script clickhouse_sim.sql.text.table_name "
    shared += "clickhouse_sim.access.redaction replica.definition.metadata.releases "
    shared += "clickhouse_sim.terminal clickhouse_sim.timeline clickhouse_sim.cluster.processes clickhouse_sim._"
    # The two gaps evaluate the definitions of tables with the SQL engine.
    exempt = "backends injection migration reading statements judge.gaps.clock_partitions judge.gaps.merged_rows"
    exempt += " judge.rules"  # they read the syntax trees of views and backfills
    exempt += " judge.causes.migration"  # it quotes SQL with the engine's parser
    imports = [
        (name, target)
        for name, path in modules("clickhouse_sim/verify")
        if not name.removeprefix(f"{VERIFY}.").startswith(tuple(exempt.split()))
        for target in source(path).imports
        if "." in target and target.partition(".")[0] in PACKAGES
    ]
    assert [pair for pair in imports if not pair[1].startswith((*shared.split(), VERIFY))] == []


def test_one_module_of_verify_chooses_the_backend():
    backends = (f"{VERIFY}.backends.model", f"{VERIFY}.backends.proxy")
    users = {
        name
        for name, path in modules("clickhouse_sim/verify")
        if not name.startswith(backends) and any(target.startswith(backends) for target in source(path).imports)
    }
    assert users == {f"{VERIFY}.verification"}


def test_the_scheduler_of_verify_reaches_the_outside_only_through_ports():
    allowed = {"__future__", "collections", "contextlib", "dataclasses", "enum", "itertools", "math", "typing"}
    imports = {
        target for _, path in modules("clickhouse_sim/verify/search/scheduling") for target in source(path).imports
    }
    assert imports
    assert {target.partition(".")[0] for target in imports} <= {*allowed, "clickhouse_sim"}
    outside = tuple(f"{VERIFY}.program.{name}" for name in ("confinement", "launch", "processes", "warm"))
    assert [target for target in imports if target.startswith(outside)] == []
