"""Read the server settings of a configuration.

Each element is applied, is known to have no effect on results, has ClickHouse's default, or is refused by name. An
element that this module does not know is therefore never dropped.
"""

from __future__ import annotations

import re
import zoneinfo
from collections.abc import Mapping
from dataclasses import fields
from functools import cache
from xml.etree.ElementTree import Element

from clickhouse_sim.cluster.config_files import children_of, text_at, text_of
from clickhouse_sim.cluster.config_profiles import as_in_sql, named_profiles, read_profiles
from clickhouse_sim.sql.session.query_settings import amount, checked_settings, release_defaults, setting_type
from replica.api.errors import BadArguments, ClickHouseError
from replica.definition.metadata.settings import (
    SERVER_BANDWIDTHS,
    SETTINGS,
    MergeTreeSettings,
    ServerSettings,
    shapes_definition,
)
from replica.definition.metadata.stored_settings import earlier_table_defaults
from replica.definition.sql_engine.engine import connect
from replica.protocol.configured import Configured
from replica.protocol.time_zone import canonical_zone

_SERVER_SETTINGS = frozenset(field.name for field in fields(ServerSettings))
_OF_SERVER = (
    *("background_pool_size", "background_fetches_pool_size", "background_common_pool_size"),
    *("background_merges_mutations_concurrency_ratio", "database_atomic_delay_before_drop_table_sec"),
    *("max_concurrent_queries", *SERVER_BANDWIDTHS),
)
_OF_DDL_QUEUE = ("task_max_lifetime", "cleanup_delay_period", "max_tasks_in_queue")
_READ_BY_NAME = (
    *("remote_servers", "macros", "timezone", "merge_tree", "replicated_merge_tree", "distributed_ddl"),
    *("default_profile", "default_replica_path", "default_replica_name", "insert_deduplication_version"),
    *_OF_SERVER,
)

_WITHOUT_EFFECT = re.compile(
    r"""
    # Addresses, connections and encryption
    \w+_port(_secure)?|listen_\w+|interserver_\w+|protocols|openSSL|grpc|ssh_server|proxy|display_name
    |(max_)?keep_alive_\w+|max_connections|\w+_connections_\w+|\w*dns_\w+|http_\w+|hsts_max_age|tcp_\w+
    |handshake_timeout_milliseconds|validate_tcp_client_information|\w+_require_secure_transport
    |(max|default)_session_timeout|replicated_fetches_http_\w+|auth_use_forwarded_address
    # Authentication and grants, which are not enforced
    |users_config|user_directories|access_control_\w+|allow_\w*password|default_password_type|password_complexity
    |bcrypt_workfactor|ldap_servers|kerberos|jwt_\w+|totp_\w+|max_authentication_methods_per_user
    |display_secrets_in_show_and_select|remote_url_allow_hosts|url_scheme_mappers|allow_impersonate_user
    # Logs and monitoring
    |logger|\w+_log|query_masking_rules|prometheus|send_crash_reports|core_dump|show_addresses_in_stack_traces
    |asynchronous_\w*metrics_\w+|\w*profiler_\w+|\w+_to_warn|prepare_system_log_tables_on_startup|dashboards
    |default_system_log_flush_policy|opentelemetry\w*|enable_azure_sdk_logging|warning_supress_regexp
    # Files and disks
    |path|\w+_path|\w+_directory|include_from|storage_configuration|compression|encryption_codecs|tmp_policy
    |temporary_data_\w+|max_temporary_data_on_disk_size|database_catalog_\w+|\w*backups?(_\w+)?|restore_threads
    |storage_metadata_write_full_object_key|umask
    # Memory, caches, threads and bandwidth
    |\w*memory\w*|(\w+_)?caches?(_\w+)?|jemalloc_\w+|\w*thread_?pool\w*|\w+_pool_size|concurrent_threads_\w+|os_\w+
    |\w+_bandwidth_for_server|max_open_files|mlock_executable\w*|remap_executable|oom_\w+|cpu_slot_\w+
    |max_concurrent_(insert|select)_queries|max_waiting_queries|background_\w+_scheduling_policy|\w*_os_cpu_\w+
    |background_((move_)?processing|schedule)_pool_\w+|max_entries_for_hash_table_stats|parts_kill\w+
    |resources|workload_\w+|(merge|mutation)_workload
    # Startup and shutdown
    |async_load_\w+|wait_dictionaries_load_at_startup|shutdown_wait_\w+|config_reload_interval_ms
    |skip_check_for_incorrect_settings|skip_binary_checksum_checks|abort_on_logical_error
    # The coordinator, which the model brings itself
    |zookeeper|keeper|keeper_server|keeper_map_path_prefix|keeper_multiread_batch_size|test_keeper_server|keeper_hosts
    # Objects and features that are absent here, so that a statement which uses one fails
    |auxiliary_zookeepers|dictionaries_config|dictionary\w*|builtin_dictionaries_reload_interval|named_collections\w*
    |user_defined_\w+|top_level_domains_lists|\w*graphite\w*|\w*rollup\w*|models_config|custom_settings_prefixes
    |path_to_regions_\w+|kafka\w*|rabbitmq|nats|s3\w*|hdfs\w*|iceberg_\w+|\w+_bridge|odbc\w*|rocksdb|buffer_profile
    |lemmatizers|synonyms_extensions|allow_experimental_(transactions|cluster_discovery)|database_replicated_\w+
    |functions?
    # The customary names in a file of substitutions, which may be in config.d
    |clickhouse_remote_servers|clickhouse_compression|zookeeper-servers|networks
    """,
    re.VERBOSE,
)
_DROP_LIMITS = ("max_table_size_to_drop", "max_partition_size_to_drop")
_LARGER_THAN_ANY_TABLE = 10**9


def read_configured(server: Element, users: Element) -> Configured:
    """Return the settings of one server's merged files. Raises BadArguments, naming what cannot be applied."""
    profile_name = text_at(server, "default_profile", "default")
    refused = [f"<{element.tag}>" for element in children_of(server) if not _is_covered(element, profile_name)]
    ddl_profile = text_at(server, "distributed_ddl/profile", profile_name)
    if ddl_profile != profile_name:
        refused.append("<profile> in <distributed_ddl>")
    if refused:
        raise BadArguments(
            f"The configuration has {', '.join(dict.fromkeys(refused))}, which may affect results and cannot be "
            'applied. To run without an element, add a file that has it with the attribute remove="1"'
        )
    profile, of_users = read_profiles(users, profile_name)
    compatibility = profile.settings.get("compatibility", "")  # applies first (Context.cpp, `getMergeTreeSettings`)
    earlier = earlier_table_defaults(compatibility).items()
    merge_tree = {name: text for name, text in earlier if name in SETTINGS or shapes_definition(name)}
    merge_tree |= _values(server.find("merge_tree"))
    if version := text_at(server, "insert_deduplication_version"):
        merge_tree["insert_deduplication_version"] = version
    configured = Configured(
        _time_zone(text_at(server, "timezone", "UTC")),
        _server_settings(server, {**release_defaults(compatibility), **profile.settings}),
        merge_tree,
        _values(server.find("replicated_merge_tree")),
        text_at(server, "default_replica_path"),
        text_at(server, "default_replica_name"),
        profile,
        of_users,
        profiles=named_profiles(users),
    )
    for section, is_replicated in (("merge_tree", False), ("replicated_merge_tree", True)):
        try:
            MergeTreeSettings.from_text(configured.table_defaults(is_replicated=is_replicated))
        except ClickHouseError as problem:
            raise BadArguments(f"In <{section}> of the configuration: {problem.message}") from None
    return configured


def _is_covered(element: Element, profile_name: str) -> bool:
    name = element.tag
    if name in _READ_BY_NAME or _WITHOUT_EFFECT.fullmatch(name):
        return True
    if children_of(element):
        return False
    text = text_of(element).lower()
    if name in ("system_profile", "background_profile"):
        return text == profile_name.lower()
    if name in _DROP_LIMITS:
        return not 0 < amount(text) < _LARGER_THAN_ANY_TABLE
    if name == "async_insert_threads":  # 0 disables asynchronous inserts
        return amount(text) > 0
    if name == "default_database":
        return text == "default"
    return {"true": "1", "false": "0"}.get(text, text) == _defaults().get(name, "").lower()


@cache
def _defaults() -> dict[str, str]:
    with connect() as connection:
        rows = connection.query("SELECT name, default FROM system.server_settings").text.splitlines()
    return {name: default for name, _, default in (row.partition("\t") for row in rows)}


def _values(section: Element | None) -> dict[str, str]:
    types = {name: setting.type for name, setting in SETTINGS.items()}
    return {
        element.tag: as_in_sql(text_of(element), types.get(element.tag, "Bool")) for element in children_of(section)
    }


def _time_zone(name: str) -> str:
    if canonical_zone(name) == "UTC":
        return "UTC"
    try:
        zoneinfo.ZoneInfo(name)
        checked_settings({"session_timezone": name})
    except (ClickHouseError, LookupError, ValueError, OSError):
        raise BadArguments(f"The <timezone> {name!r} is unknown: use a name such as Europe/Berlin") from None
    return name


def _server_settings(server: Element, profile: Mapping[str, str]) -> dict[str, str]:
    """The model keeps a few settings of a profile for the whole server, as ClickHouse once did the pool sizes."""
    given = {name: text for name, text in profile.items() if name in _SERVER_SETTINGS and setting_type(name)}
    paths = (*_OF_SERVER, *(f"distributed_ddl/{name}" for name in _OF_DDL_QUEUE))
    given |= {path.rpartition("/")[2]: text for path in paths if (text := text_at(server, path))}
    given |= {name: str(int(amount(given[name]))) for name in SERVER_BANDWIDTHS if name in given}
    if given.get("max_concurrent_queries") == "0":  # no limit
        del given["max_concurrent_queries"]
    try:
        ServerSettings.from_text(given)
    except ClickHouseError as problem:
        raise BadArguments(f"In the configuration: {problem.message}") from None
    return given
