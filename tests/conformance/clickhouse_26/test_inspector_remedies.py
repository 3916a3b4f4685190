"""The remedies cure their incidents on ClickHouse 26.11, and leave exactly the expected rows."""

from dataclasses import replace

import pytest

from tests.support.clickhouse_26 import require_reference
from tests.support.incidents import requested_detach, stopped_merges
from tests.support.incidents.reference_site import ReferenceSite
from tests.support.incidents.registry import incidents

pytestmark = pytest.mark.slow

_REASONS = {
    "only a chsim server reports a table that it cannot load in system.replicas": ["damaged_definition"],
    "the test cannot limit the disk of a real server": ["no_space_to_merge", "no_space_to_mutate"],
    "the builder changes the model's code, sessions or network": [
        *("merge_out_of_memory", "mutation_out_of_memory", "hanging_merge", "finished_alter_kept_in_memory"),
        *("lock_of_a_session", "cut_off", "one_slot_for_fetches", "limited_ttl_merges"),
    ],
    "the builder renames the model's servers": ["server_is_not_recognized", "dropped_while_another_is_down"],
    "only a local cluster has the files of its stopped servers read": ["disks_of_stopped_servers_are_read"],
    "a paused server cannot be the one URL, and current releases have no limit of fetches for a table": [
        "limited_fetches"
    ],
    "all servers of the reference have one UUID, so two of them can be active as one replica": [
        "name_of_another_replica"
    ],
    "the entries of a killed mutation succeed at their next attempt, which ends the finding": ["killed_conversion"],
    "the reference's sender of parts is ours, and ignores SYSTEM STOP": [
        *("stopped_sends", "stopped_sends_without_a_message", "sends_that_stay_stopped"),
    ],
}
NOT_EXPRESSED = {builder: reason for reason, builders in _REASONS.items() for builder in builders}
NOT_EXPRESSED["too-many-parts:unmerged_parts:alternative"] = (
    "26.11 assigns the stopped merges, so the condition is false"
)
"""The builders and incidents that cannot run on the reference."""

OTHER_KINDS = {
    "merges_stopped_everywhere": "merges-stopped",  # it assigns mutations during a stop
    "stopped_ttl_merges": "merges-stopped",  # it gives no reason for either stop
    "mutation_of_a_missed_alter": "metadata-differs",  # it sets metadata_version at startup
}
"""What the inspector reports instead on 26.11. The remedy must still cure the incident."""

UNLISTED_PARTS = {
    *("one_replica_is_as_old_as_the_backup", "block_number_used_again", "reused_block_number_was_merged"),
    *("one_replica_has_detached_its_only_copy", "each_replica_lacks_rows"),
}
"""A table that fails to attach lists no unexpected parts, so the operator must first decide that they are needed."""

EXPRESSED = [name for name, each in incidents().items() if not {name, each.build.__name__} & set(NOT_EXPRESSED)]


def on_the_reference(incident):
    def build_and_drop_znodes(site):
        first = replace(incident, kind="too-many-unexpected-parts", when="If only {replica}")
        if incident.build.__name__ == "each_replica_lacks_rows":  # both fail to attach, which shows the rollback
            first = replace(incident, when="")
        site.execute(first.steps(site, first.arise(site)))

    if incident.build.__name__ == "one_replica_has_detached_its_only_copy":  # that looks like the trace of a drop
        incident = replace(incident, when="If the rows on r2")
    if incident.build.__name__ in UNLISTED_PARTS:
        return replace(incident, kind="znodes-missing", build=build_and_drop_znodes)
    if incident.build.__name__ == "started_without_znodes_of_parts":  # likewise, nothing proves that r1 has them
        return replace(incident, when="If another replica")
    if incident.build.__name__ == "mutation_of_a_missed_alter":  # no mutation waits there
        incident = replace(incident, when="")
    return replace(incident, kind=OTHER_KINDS.get(incident.build.__name__, incident.kind))


@pytest.mark.parametrize("name", EXPRESSED)
def test_remedy(tmp_path, name):
    require_reference()
    on_the_reference(incidents()[name]).verify(ReferenceSite(tmp_path))


@pytest.mark.parametrize("statement", requested_detach.STATEMENTS)
def test_a_requested_detach_is_silent(tmp_path, statement):
    require_reference()
    requested_detach.assert_silent(ReferenceSite(tmp_path), statement)


def test_each_excluded_builder_exists():
    assert set(NOT_EXPRESSED) <= {*incidents(), *(each.build.__name__ for each in incidents().values())}


@pytest.mark.parametrize("build", [*stopped_merges.BUILDERS, stopped_merges.interrupted_mutation])
def test_the_first_statement_starts_stopped_merges(tmp_path, build):
    require_reference()
    stopped_merges.assert_the_first_statement_cures(ReferenceSite(tmp_path), build)
