"""After one SYSTEM STOP MERGES, the first statement of the remedy is the cure, with or without a postpone reason."""

import pytest

from clickhouse_sim.simulation.scenarios.sql import in_greenlet
from tests.support.incidents.site import ModelSite
from tests.support.incidents.stopped_merges import BUILDERS, assert_the_first_statement_cures


def without_reasons(snapshot):
    for report in snapshot.servers:
        for row in report.rows["replication_queue"]:
            row["postpone_reason"] = ""


@pytest.mark.parametrize("edits", [[], [without_reasons]], ids=["reasons", "no reasons"])
@pytest.mark.parametrize("build", BUILDERS)
async def test_the_first_statement_cures(cluster, build, edits):
    site = ModelSite(cluster)
    site.edits += edits
    await in_greenlet(lambda: assert_the_first_statement_cures(site, build))
