"""The two sets of defaults: ClickHouse's for network clients, and those of `chsim sql` and `chsim insert`."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, replace

from replica.metadata.releases import CURRENT


@dataclass(frozen=True, eq=False)
class Profile:
    """Defaults that a session starts with.

    `settings` override the defaults of `InsertOptions` and of the engine. With `strict_input`, out-of-range values
    are refused and data is cut into blocks by row count alone. With `ddl_on_cluster`, ON CLUSTER is implied for
    CREATE, DROP and changes of table settings.
    """

    settings: Mapping[str, str]
    strict_input: bool
    ddl_on_cluster: bool
    release: str = ""  # an earlier ClickHouse release whose query and format defaults apply


CLICKHOUSE = Profile(
    {"async_insert": "1", "max_partitions_per_insert_block": "100"}, strict_input=False, ddl_on_cluster=False
)
CLI = Profile(
    {"async_insert": "0", "joined_subquery_requires_alias": "0", "allow_replace_partition_from_empty_source": "1"},
    strict_input=True,
    ddl_on_cluster=True,
)


def network_profile(release: str) -> Profile:
    return CLICKHOUSE if release == CURRENT else replace(CLICKHOUSE, release=release)
