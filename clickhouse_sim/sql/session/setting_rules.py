"""Settings that the parts of a statement outside the SQL engine must apply or refuse.

A SELECT passes its settings to the engine. Other statements run mostly outside it, so each setting that ClickHouse
reads there is either implemented or listed here. The lists were checked against all of `system.settings`, and a test
fails when the engine has a setting that has not been checked.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import replace

from clickhouse_sim.sql.session.context import Context
from clickhouse_sim.sql.session.query_settings import amount, default_of, require_default
from replica.api.errors import NotImplementedInModel
from replica.definition.metadata.table_syntax import KEYS
from replica.definition.sql_engine.syntax import Node, children, copied, settings_of, string_of, to_sql, walk
from replica.protocol.time_zone import SERVER_ZONE

_OF_READING = """
    force_data_skipping_indexes force_index_by_date force_optimize_projection force_optimize_projection_name
    force_primary_key max_partitions_to_read
"""
_REFUSED = {
    "INSERT": """
        insert_keeper_fault_injection_probability
        min_free_disk_bytes_to_perform_insert min_free_disk_ratio_to_perform_insert
        min_insert_block_size_bytes_for_materialized_views min_insert_block_size_rows_for_materialized_views
        parts_to_throw_insert wait_for_part_commit_in_dependent_materialized_views
    """,
    "CREATE TABLE": "create_replicated_merge_tree_fault_injection_probability",
    "CREATE TABLE … AS SELECT": "asterisk_include_virtual_columns",
    "a MergeTree without ORDER BY": "allow_deprecated_syntax_for_merge_tree",
    "a column without a type": "data_type_default_nullable",
    "a materialized view that reads another table": "apply_deleted_mask",
    "CREATE TEMPORARY TABLE": "max_temporary_tables max_temporary_table_memory_usage",
    "CREATE VIEW": """
        default_materialized_view_sql_security default_normal_view_sql_security default_view_definer
        stop_refreshable_materialized_views_on_startup
    """,
    "CREATE DICTIONARY": "dictionary_validate_primary_key_type",
    "CREATE": """
        restore_replace_external_dictionary_source_to_null restore_replace_external_engines_to_null
        restore_replace_external_table_functions_to_null
    """,
    "a mutation": "alter_update_mode",
    "a mutation with a subquery": f"{_OF_READING} max_bytes_to_read max_rows_to_read",
    "a partition command": "alter_partition_verbose_result",
    "DROP": "ignore_drop_queries_probability",
    "DESCRIBE": "describe_compact_output describe_include_virtual_columns",
    "SHOW CREATE": """
        print_pretty_type_names show_create_query_identifier_quoting_rule show_create_query_identifier_quoting_style
        show_table_uuid_in_table_create_query_if_not_nil
    """,
    "system.events": "system_events_show_zero_values",
    "* from other servers": """
        asterisk_include_alias_columns asterisk_include_materialized_columns asterisk_include_virtual_columns
    """,
    "EXISTS in a read from other servers": "execute_exists_as_scalar_subquery",  # earlier releases have it off
    # Each server is read without the query's WHERE and GROUP BY.
    "a read from other servers": f"""
        additional_table_filters
        {_OF_READING} distributed_group_by_no_merge force_optimize_skip_unused_shards max_skip_unavailable_shards_num
        max_skip_unavailable_shards_ratio read_overflow_mode read_overflow_mode_leaf skip_unavailable_shards_mode
    """,
}
"""Settings that must have their default value, by the kind of statement that reads them."""

_NOT_LOWERED = {
    "DROP": "max_table_size_to_drop",
    "TRUNCATE": "max_table_size_to_drop",
    "a partition command": "max_partition_size_to_drop max_parts_to_move",
    "CREATE TABLE": "merge_table_max_tables_to_look_for_schema_inference",
    **dict.fromkeys(("CREATE", "a mutation", "ALTER"), "max_ast_depth max_ast_elements"),
}
"""Limits that are not enforced. A client may raise them, or lift them with 0."""

_KINDS = {
    "AlterQuery": "ALTER",
    "CreateQuery": "CREATE",
}
_SET_OPERATIONS = {
    "UNION": "union_default_mode",
    "EXCEPT": "except_default_mode",
    "INTERSECT": "intersect_default_mode",
}
_RENAMED = {
    "divide": ("sql_compatible_division_for_integers", "divideExact"),
    "toTime": ("use_legacy_to_time", "toTimeWithFixedDate"),
}
"""ClickHouse stores the function that the session's setting selects."""

_OUTPUT = re.compile(r"format|^max_result_|^result_overflow_mode|^compatibility$|^session_timezone")
_DATE = re.compile(r"[0-9]{4}.[0-9]{2}.[0-9]{2}")


def refuse_settings(kind: str, settings: Mapping[str, str]) -> None:
    """Raise NotImplementedInModel if a statement of this kind would ignore one of the settings."""
    for name in _REFUSED.get(kind, "").split():
        if name in settings:
            require_default(name, settings[name], f" for {kind}")
    for name in _NOT_LOWERED.get(kind, "").split():
        if 0 < amount(settings.get(name, "0")) < amount(default_of(name)):
            raise NotImplementedInModel(
                f"Setting {name} is not supported for {kind}: set it to 0, or to at least {default_of(name)}"
            )


def apply_statement_settings(tree: Node, context: Context) -> None:
    """Check the settings of a statement, and write into its tree those that must outlive the session."""
    if tree["type"] in ("SelectWithUnionQuery", "ExplainQuery", "InsertQuery", "SetQuery"):
        return
    settings = {**context.settings, **settings_of(tree.get("storage", {}).get("settings"))}
    if not (settings or context.profile.release):
        return
    for kind in _kinds(tree):
        refuse_settings(kind, settings)
    renamed = {name: new for name, (setting, new) in _RENAMED.items() if context.is_on(setting)}
    for node in list(walk(tree)):
        if node["type"] == "SelectQuery":
            _keep_column_names(node, renamed)
        elif node["type"] == "Function" and node["name"] in renamed:
            node.update(name=renamed[node["name"]], is_operator=False)
        elif node["type"] == "Partition" and not SERVER_ZONE.is_named(settings.get("session_timezone", "")):
            _refuse_local_time(node)
        _name_set_operations(node, context)


def for_fixed_rows(context: Context) -> Context:
    """Return the context in which to format the result of a statement that is not a SELECT, such as DESCRIBE."""
    return replace(context, settings={name: text for name, text in context.settings.items() if _OUTPUT.search(name)})


def _kinds(tree: Node) -> list[str]:
    kinds = [str(tree["kind"]).upper() if tree["type"] == "DropQuery" else _KINDS.get(tree["type"], "")]
    if tree.get("is_ordinary_view") or tree.get("is_materialized_view"):
        kinds.append("CREATE VIEW")
    elif tree["type"] == "CreateQuery":
        kinds.append("CREATE DICTIONARY" if tree.get("is_dictionary") else "CREATE TABLE")
        if "select" in tree:
            kinds.append("CREATE TABLE … AS SELECT")
    storage = tree.get("storage", {})
    if storage.get("engine", {}).get("name", "").endswith("MergeTree") and not storage.keys() & KEYS:
        kinds.append("a MergeTree without ORDER BY")
    if any(each["command_type"].endswith("_PARTITION") for each in children(tree, "command_list")):
        kinds.append("a partition command")
    return kinds


def _keep_column_names(select: Node, renamed: Mapping[str, str]) -> None:
    for column in children(select, "select"):
        if (
            column["type"] == "Function"
            and "alias" not in column
            and any(n.get("name") in renamed for n in walk(column))
        ):
            spelled = copied(column)
            for node in walk(spelled):
                node.pop("is_operator", None)
            column["alias"] = to_sql(spelled)


def _name_set_operations(node: Node, context: Context) -> None:
    """Add ALL or DISTINCT to UNION, EXCEPT and INTERSECT (NormalizeSelectWithUnionQueryVisitor.cpp)."""
    for index, mode in enumerate(node.get("list_of_modes", ())):
        operation, _, modifier = mode.partition("_")
        if modifier == "DEFAULT" and (chosen := context.settings.get(_SET_OPERATIONS[operation])):
            node["list_of_modes"][index] = f"{operation}_{chosen.upper()}"


def _refuse_local_time(partition: Node) -> None:
    """A replica evaluates the partition's value in its own time zone, and would pick another partition."""
    for node in walk(partition.get("value", {})):
        if _DATE.match(string_of(node) or "") or (node["type"] == "Function" and node["name"] != "tuple"):
            raise NotImplementedInModel(
                "Setting session_timezone is not supported for a partition given as a date or an expression: "
                "use PARTITION ID, or add SETTINGS session_timezone = ''"
            )
