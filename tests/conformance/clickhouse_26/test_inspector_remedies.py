"""The remedies cure their incidents on ClickHouse 26.11, and leave exactly the expected rows."""

import pytest

from tests.support.clickhouse_26 import require_reference
from tests.support.incidents import stopped_merges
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
    "the reference's sender of parts is ours, and ignores SYSTEM STOP": [
        *("stopped_sends", "stopped_sends_without_a_message", "sends_that_stay_stopped"),
    ],
}
NOT_EXPRESSED = {builder: reason for reason, builders in _REASONS.items() for builder in builders}
"""The builders that cannot run on the reference."""


@pytest.mark.parametrize(
    "name", [name for name, each in incidents().items() if each.build.__name__ not in NOT_EXPRESSED]
)
def test_remedy(tmp_path, name):
    require_reference()
    incidents()[name].verify(ReferenceSite(tmp_path))


def test_each_excluded_builder_exists():
    assert set(NOT_EXPRESSED) <= {each.build.__name__ for each in incidents().values()}


@pytest.mark.parametrize("build", [*stopped_merges.BUILDERS, stopped_merges.interrupted_mutation])
def test_the_first_statement_starts_stopped_merges(tmp_path, build):
    require_reference()
    stopped_merges.assert_the_first_statement_cures(ReferenceSite(tmp_path), build)
