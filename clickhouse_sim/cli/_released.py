"""The names of released modules that have been split. `clickhouse_sim._moved` maps their paths to this one."""

from clickhouse_sim.cli.actions.log import log_listing
from clickhouse_sim.cli.actions.parts import parts_listing
from clickhouse_sim.cli.actions.queue import queue_listing
from clickhouse_sim.cli.commands.insert import insert
from clickhouse_sim.cli.commands.log import log
from clickhouse_sim.cli.commands.parts import parts
from clickhouse_sim.cli.commands.queue import queue
from clickhouse_sim.cli.commands.sql import sql

__all__ = ["insert", "log", "log_listing", "parts", "parts_listing", "queue", "queue_listing", "sql"]
