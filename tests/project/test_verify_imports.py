"""Rules for the imports of verify, besides the layers in pyproject.toml."""

from tests.project.sources import source
from tests.support.paths import ROOT

PACKAGES = ("coordinator", "replica", "clickhouse_sim")


def modules(*folders):
    for folder in folders:
        for path in sorted((ROOT / folder).rglob("*.py")):
            yield ".".join(path.relative_to(ROOT).with_suffix("").parts), path


def test_only_the_backends_of_verify_import_the_model():
    """The others use its vocabulary: commands, errors, the names of faults, and rules that need no server."""
    shared = "replica.api replica.protocol replica.dedup replica.schema clickhouse_sim.faults.catalog "
    shared += "clickhouse_sim.sql.text.lexer clickhouse_sim.sql.text.script clickhouse_sim.sql.text.table_name "
    shared += "clickhouse_sim.access.redaction replica.definition.metadata.releases "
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
    assert [target for target in imports if target.startswith("clickhouse_sim.verify.program.processes")] == []
