"""A throwaway cluster for tests that need their tables on every replica, and are not about the fixture itself."""

from functools import partial

from clickhouse_sim.sql.session.context import cli_profile
from clickhouse_sim.testing import ThrowawayCluster
from clickhouse_sim.throwaway.script import run_script


class CliCluster(ThrowawayCluster):
    def sql(self, text, replica=None):
        """Run statements under the profile of `chsim sql`: without `replica`, DDL reaches all running replicas."""
        profile = cli_profile(self.topology.configured)
        return run_script(text, partial(self.servers, replica), profile, pinned=replica is not None)
