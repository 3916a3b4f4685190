"""One server of ClickHouse 26.11, the reference, on loopback with a folder of its own."""

from __future__ import annotations

from benchmarks.clickhouse_server import ClickHouseServer
from benchmarks.our_services import ROOT
from benchmarks.processes import NotInstalled, Process

PYTHON = ROOT / ".venv" / "reference" / "bin" / "python"

# The embedded build has other defaults than a server for its pools and for these table and query settings.
# Every embedded server has the same UUID, so each needs its own sessions_path.
_CONFIG = """\
<clickhouse>
  <listen_host>{host}</listen_host>
  <http_port>{http}</http_port>
  <tcp_port>{tcp}</tcp_port>
  <users_config>users.xml</users_config>
  <default_database>embedded</default_database>
  <timezone>UTC</timezone>
  <zookeeper>
    <node><host>{host}</host><port>{zookeeper}</port></node>
    <session_timeout_ms>{session_timeout_ms}</session_timeout_ms>
    <sessions_path>/clickhouse/sessions/{name}</sessions_path>
  </zookeeper>
  <macros><shard>01</shard><replica>{name}</replica></macros>
  <background_pool_size>16</background_pool_size>
  <background_fetches_pool_size>16</background_fetches_pool_size>
  <background_common_pool_size>8</background_common_pool_size>
  <background_move_pool_size>8</background_move_pool_size>
  <background_buffer_flush_schedule_pool_size>16</background_buffer_flush_schedule_pool_size>
  <background_message_broker_schedule_pool_size>16</background_message_broker_schedule_pool_size>
  <background_schedule_pool_size>512</background_schedule_pool_size>
  <background_distributed_schedule_pool_size>16</background_distributed_schedule_pool_size>
  <merge_tree>
    <old_parts_lifetime>480</old_parts_lifetime>
    <number_of_free_entries_in_pool_to_lower_max_size_of_merge>8</number_of_free_entries_in_pool_to_lower_max_size_of_merge>
    <number_of_free_entries_in_pool_to_execute_mutation>20</number_of_free_entries_in_pool_to_execute_mutation>
    <number_of_free_entries_in_pool_to_execute_optimize_entire_partition>25</number_of_free_entries_in_pool_to_execute_optimize_entire_partition>
    {merge_tree}
  </merge_tree>
</clickhouse>
"""
_USERS = """\
<clickhouse>
  <profiles><default>
    <mutations_sync>0</mutations_sync>
    <implicit_select>0</implicit_select>
    <max_insert_threads>0</max_insert_threads>
    <materialize_statistics_on_insert>1</materialize_statistics_on_insert>
    <allow_parallel_distinct>1</allow_parallel_distinct>
    <allow_introspection_functions>0</allow_introspection_functions>
    <storage_file_read_method>pread</storage_file_read_method>
    <output_format_arrow_use_native_writer>1</output_format_arrow_use_native_writer>
    <output_format_pretty_max_rows>1000</output_format_pretty_max_rows>
    <output_format_pretty_max_value_width>10000</output_format_pretty_max_value_width>
  </default></profiles>
  <quotas><default/></quotas>
  <users><default>
    <password></password>
    <networks><ip>{host}</ip></networks>
    <profile>default</profile>
    <default_database>default</default_database>
    <access_management>1</access_management>
  </default></users>
</clickhouse>
"""


class ReferenceServer(ClickHouseServer):
    """As `ClickHouseServer`, for the release that the model follows. It has no orderly shutdown."""

    config_template = _CONFIG
    users_template = _USERS
    root_element = "clickhouse"

    def stop(self) -> None:
        self.kill()

    def _find_program(self) -> str:
        if not PYTHON.exists():
            raise NotInstalled("ClickHouse 26.11 is not installed here: scripts/peers reference (Linux on x86-64)")
        return str(PYTHON)

    def _launch(self) -> Process:
        arguments = map(str, (self._folder, self.http_port, self._interserver_port))
        command = [self._program, "-m", "benchmarks.reference", *arguments]
        return Process(command, self._folder / "output", {"PYTHONPATH": str(ROOT)})
