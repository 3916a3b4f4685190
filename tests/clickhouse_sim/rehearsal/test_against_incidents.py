"""A rehearsal from the snapshot of an incident agrees with executing the remedy on the incident itself."""

import pytest

from clickhouse_sim.inspector.diagnosis.diagnosis import Diagnosis
from clickhouse_sim.rehearsal.table import rehearsals_of
from clickhouse_sim.simulation.scenarios.sql import in_greenlet
from tests.support.cluster import play
from tests.support.incidents.registry import incidents
from tests.support.incidents.site import ModelSite

pytestmark = pytest.mark.slow

# After these remedies, the table has fewer rows than its parts and entries had, on purpose or not.
LOSE_ROWS = {
    "log-gap:trimmed_log_with_a_drop:alternative",
    "log-pointer-ahead:pointer_ahead_of_a_drop:alternative",
    "part-lost:middle_source_lost:alternative",
    "part-missing:skipped_drop:alternative",
    "part-on-inactive-replica:only_copy_offline:alternative",
    "part-on-no-disk:registered_everywhere:alternative",
    "part-unregistered:znode_of_the_only_copy_deleted:alternative",
}


def rehearsed(name):
    incident = incidents()[name]

    def capture(site):
        with site.stack:
            steps = incident.steps(site, incident.arise(site))
            return Diagnosis(site.snapshot(), site.stuck_after), steps

    diagnosis, steps = play(lambda cluster: in_greenlet(lambda: capture(ModelSite(cluster))))
    return [each.run(steps, seeds=1) for each in rehearsals_of(diagnosis)]


@pytest.mark.exhaustive
def test_no_verdict_contradicts_the_executed_remedy():
    cured = set()
    for name, incident in incidents().items():
        if incident.injects_bug:  # `play` stops at the error that builds it
            continue
        for report in rehearsed(name):
            if name in LOSE_ROWS:
                assert not report.safety.is_safe, name
                assert report.verdict == "rows-lost-or-duplicated", name
            elif report.verdict != "no-verdict":
                assert report.verdict in (("not-cured",) if incident.then else ("cured", "inconclusive")), name
                for each in report.other_cases:  # the rows of the running servers settle all but files
                    assert each.is_cured or each.fact.kind in ("table-at-start", "stored-parts") or each.fact.parts, (
                        name
                    )
                cured.add(incident.kind)
    assert len(cured) >= 25


def test_a_backup_table_is_not_taken_for_the_table_itself():
    (report,) = rehearsed("rows-detached:merged_part_overlaps:alternative")
    assert report.verdict == "no-verdict"
    assert "Step 2 cannot be rehearsed: it creates another table than default.t." in report.reasons


def test_a_part_move_gets_no_verdict():
    reports = rehearsed("part-move-replica-inactive:destination_is_down")
    assert {each.verdict for each in reports} == {"no-verdict"}
    assert any("moving between shards" in reason for each in reports for reason in each.reasons)
