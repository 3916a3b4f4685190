"""What the meaning of a statement depends on besides its text.

There are two profiles of defaults: ClickHouse's for network clients, and that of `chsim sql` and `chsim insert`.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace

from clickhouse_sim.sql.session.query_settings import release_defaults
from replica.api.errors import NotImplementedInModel
from replica.definition.metadata.releases import is_earlier
from replica.definition.metadata.stored_settings import version_numbers
from replica.definition.sql_engine.syntax import Node
from replica.protocol.configured import DEFAULT_USER, Configured, UserProfile


@dataclass(frozen=True, eq=False)
class Profile:
    """Defaults that a session starts with.

    `settings` override the defaults of `InsertOptions` and of the engine. With `strict_input`, out-of-range values
    are refused and data is cut into blocks by row count alone. With `ddl_on_cluster`, ON CLUSTER is implied for
    CREATE, DROP and changes of table settings, and results name their servers. `configured` is the user's
    configuration, and `login` chooses the profile in it. With `is_stored`, the statements describe tables that exist
    already, perhaps created under other settings, so the refusals of new definitions do not apply.
    """

    settings: Mapping[str, str]
    strict_input: bool
    ddl_on_cluster: bool
    release: str = ""  # an earlier ClickHouse release whose query and format defaults apply
    configured: Configured = field(default_factory=Configured)
    login: str = DEFAULT_USER
    selected: UserProfile | None = None  # the user's, with the constraints that `SET profile` has added
    is_stored: bool = False

    @property
    def of_user(self) -> UserProfile:
        return self.selected or self.configured.profile_of(self.login)

    def for_login(self, login: str) -> Profile:
        """Return the profile of a client that connects under this name. Raises NotImplementedInModel."""
        profile = replace(self, login=login or DEFAULT_USER)
        if refusal := profile.of_user.refusal:
            raise NotImplementedInModel(refusal)
        return profile


CLICKHOUSE = Profile(
    {"async_insert": "1", "async_insert_select_as_async_insert": "1"},
    strict_input=False,
    ddl_on_cluster=False,
)
CLI = Profile({"async_insert": "0"}, strict_input=True, ddl_on_cluster=True)
_CLOUD_MODE = {"cloud_mode": "1", "cloud_mode_engine": "2"}
_CLOUD_DEFAULTS = {
    **_CLOUD_MODE,
    "alter_sync": "0",
    "lightweight_deletes_sync": "1",
    "distributed_ddl_output_mode": "none_only_active",
    "distributed_foreground_insert": "1",
    "async_insert_busy_timeout_max_ms": "1000",
    "async_insert_max_data_size": str(100 * 2**20),
}


def network_profile(release: str, configured: Configured | None = None) -> Profile:
    configured = _on_cloud(configured or Configured(), _CLOUD_DEFAULTS)
    return replace(CLICKHOUSE, release=release if is_earlier(release) else "", configured=configured)


def cli_profile(configured: Configured) -> Profile:
    return replace(CLI, configured=_on_cloud(configured, _CLOUD_MODE))


def file_profile(profile: Profile) -> Profile:
    """Return the profile of `chsim insert`. A file of daily partitions would exceed ClickHouse's limit of 100."""
    return replace(profile, settings={**profile.settings, "max_partitions_per_insert_block": "1000"})


def _on_cloud(configured: Configured, defaults: Mapping[str, str]) -> Configured:
    if not configured.is_cloud:
        return configured
    profile = replace(configured.profile, settings={**defaults, **configured.profile.settings})
    return replace(configured, profile=profile)


@dataclass(frozen=True, slots=True)
class Context:
    """The current database, the changed settings, and the escaped values of query parameters."""

    database: str = "default"
    settings: Mapping[str, str] = field(default_factory=dict)
    parameters: Mapping[str, str] = field(default_factory=dict)
    profile: Profile = CLI
    user: str = "default"
    query_id: str = ""
    warn: Callable[[str], None] = field(default=lambda message: None, compare=False)
    temporary_tables: frozenset[str] = frozenset()
    functions: Callable[[], Mapping[str, str]] = field(default=dict, compare=False)  # see `stored_functions`
    check_select: Callable[[Node], None] = field(default=lambda tree: None, compare=False)  # also those of views

    @property
    def changed_settings(self) -> dict[str, str]:
        """The defaults of the release that applies, overridden by the explicit settings.

        `compatibility` can select an earlier ClickHouse release than the profile's, but not a later one.
        """
        versions = [each for each in (self.settings.get("compatibility"), self.profile.release) if each]
        if not versions:
            return dict(self.settings)
        version = min(versions, key=version_numbers)
        return {**release_defaults(version), **self.settings, "compatibility": version}

    @property
    def effective_settings(self) -> dict[str, str]:
        """The profile's settings, overridden by `changed_settings`."""
        return {**self.profile.settings, **self.changed_settings}

    @property
    def has_fixed_settings(self) -> bool:
        """True if `readonly` forbids changes of other settings."""
        return self.settings.get("readonly", "0").lower() in ("1", "true")

    @property
    def is_cloud(self) -> bool:
        return self.profile.configured.is_cloud

    def table_of(self, node: Node, prefix: str = "") -> tuple[str, str]:
        """Return the database and table that a statement names under the keys `database` and `table`."""
        return name_at(node, f"{prefix}database") or self.database, name_at(node, f"{prefix}table")

    def is_on(self, setting: str, *, default: bool = False) -> bool:
        return self.effective_settings.get(setting, str(default)).lower() not in ("0", "false")


def name_at(node: Node, key: str) -> str:
    """Return a name, which the tree holds as text or as an identifier; empty if it is absent."""
    value = node.get(f"{key}_ast") or node.get(key, "")
    name: str = value if isinstance(value, str) else value["name"]
    return name
