"""The `chsim broker` commands."""

from __future__ import annotations

import os
from pathlib import Path
from typing import TYPE_CHECKING

import click

from clickhouse_sim.cli.commands.options import FiniteRange, output_format
from clickhouse_sim.cli.commands.serve import Address
from clickhouse_sim.ingest.partition_log.defaults import (
    DEFAULT_GROUP,
    DEFAULT_LEASE_SECONDS,
    DEFAULT_PARTITION,
    DEFAULT_URL,
    DEFAULT_WINDOW_SECONDS,
)
from clickhouse_sim.ingest.partition_log.validation import LARGEST_BATCH, LONGEST_SECONDS

if TYPE_CHECKING:
    from clickhouse_sim.cli.output.render import Renderer

_url = click.option(
    "--url", default=DEFAULT_URL, envvar="CHSIM_BROKER", show_default=True, help="Broker URL (or CHSIM_BROKER)."
)
_group = click.option("--group", default=DEFAULT_GROUP, show_default=True, help="The consumer group.")
_ENDINGS = "Exit codes: 0 success, 1 request rejected, 2 usage error, 69 broker or database unreachable."


@click.group()
def broker() -> None:
    """Run and use the partition log, a queue that deduplicates by transaction id.

    \b
    chsim broker serve --database log.sqlite
    chsim broker push orders orders.jsonl
    chsim broker pop orders --batch 10
    chsim broker ack orders order-1 order-2
    """


@broker.command()
@click.option(
    "--database",
    required=True,
    envvar="CHSIM_BROKER_DATABASE",
    help="An SQLite file, or postgresql://… (or CHSIM_BROKER_DATABASE, to hide it from process listings).",
)
@click.option(
    "--listen", type=Address(), default="127.0.0.1:6632", show_default=True, help="Port 0 picks a free port."
)
@click.option(
    "--retention-interval",
    type=FiniteRange(0.1, 86_400),
    default=60.0,
    show_default=True,
    help="Seconds between deletions of expired messages.",
)
def serve(database: str, listen: tuple[str, int], retention_interval: float) -> None:
    """Run a broker until SIGTERM. Several brokers can share one database.

    \b
    chsim broker serve --database log.sqlite
    QUEEN_DEDUP_CACHE_MB=64 chsim broker serve --database postgresql://log@/log?host=/run/postgresql

    QUEEN_DEDUP_CACHE=0 disables the deduplication cache and QUEEN_DEDUP_CACHE_MB (default 512) limits its size.
    Neither changes results. Set CHSIM_SECRET to require a shared secret. The API is described at /openapi.json.
    """
    from clickhouse_sim.daemons.process_log import log_to_stderr
    from clickhouse_sim.ingest.partition_log.broker_process import BrokerOptions
    from clickhouse_sim.ingest.partition_log.broker_process import serve as serve_broker
    from clickhouse_sim.ingest.partition_log.settings import settings_from

    settings = settings_from(os.environ)
    log_to_stderr()
    serve_broker(BrokerOptions(database, listen, retention_interval, settings))


@broker.command(epilog=_ENDINGS)
@click.argument("queue")
@click.argument("file", type=click.Path(exists=True, dir_okay=False, allow_dash=True, path_type=Path))
@click.option(
    "--partition", default=DEFAULT_PARTITION, show_default=True, help="Partition for messages that specify none."
)
@_url
@output_format
def push(queue: str, file: Path, partition: str, url: str, renderer: Renderer) -> None:
    """Push JSON lines with the fields transactionId, payload and, optionally, partition.

    \b
    echo '{"transactionId": "order-1", "payload": {"amount": 3}}' | chsim broker push orders -

    Prints queued for each new message, or duplicate with the original's id and offset. It is safe to push a file
    again within the deduplication window.
    """
    from clickhouse_sim.cli.actions import broker as run_broker

    run_broker.push(url, queue, partition, file, renderer)


@broker.command(epilog=_ENDINGS)
@click.argument("queue")
@click.option("--partition", help="Partition to read. Default: any with messages.")
@_group
@click.option(
    "--batch", type=click.IntRange(1, LARGEST_BATCH), default=1, show_default=True, help="Maximum number of messages."
)
@click.option(
    "--lease",
    type=click.IntRange(1, LONGEST_SECONDS),
    default=DEFAULT_LEASE_SECONDS,
    show_default=True,
    help="Seconds until unacknowledged messages are delivered again.",
)
@_url
@output_format
def pop(queue: str, partition: str | None, group: str, batch: int, lease: int, url: str, renderer: Renderer) -> None:
    """Lease the oldest messages of one partition that the group has not acknowledged.

    \b
    chsim broker pop orders --batch 10

    The group gets no more messages from that partition until the lease expires or all leased messages are
    acknowledged.
    """
    from clickhouse_sim.cli.actions import broker as run_broker

    run_broker.pop(url, queue, partition, group, batch, lease, renderer)


@broker.command(epilog=_ENDINGS)
@click.argument("queue")
@click.argument("transaction_ids", nargs=-1, required=True, metavar="TRANSACTION_ID...")
@click.option("--partition", default=DEFAULT_PARTITION, show_default=True, help="Partition of the messages.")
@_group
@_url
@output_format
def ack(
    queue: str, transaction_ids: tuple[str, ...], partition: str, group: str, url: str, renderer: Renderer
) -> None:
    """Acknowledge messages by transaction id.

    \b
    chsim broker ack orders order-1 order-2

    Exits with 1 if an id is unknown or was not delivered to the group. The others are still acknowledged.
    """
    from clickhouse_sim.cli.actions import broker as run_broker

    if not run_broker.ack(url, queue, partition, group, transaction_ids, renderer):
        click.get_current_context().exit(1)


@broker.command(epilog=_ENDINGS)
@click.argument("queue")
@click.option(
    "--dedup-window",
    type=click.IntRange(0, LONGEST_SECONDS),
    metavar="S",
    default=DEFAULT_WINDOW_SECONDS,
    show_default=True,
    help="Window in seconds; 0 turns deduplication off.",
)
@click.option(
    "--retention",
    type=click.IntRange(0, LONGEST_SECONDS),
    metavar="S",
    default=0,
    show_default=True,
    help="Seconds after which messages are deleted; 0 keeps them forever.",
)
@_url
@output_format
def configure(queue: str, dedup_window: int, retention: int, url: str, renderer: Renderer) -> None:
    """Replace all options of a queue. Omitted options are reset to their defaults.

    \b
    chsim broker configure orders --dedup-window 600 --retention 86400
    """
    from clickhouse_sim.cli.actions import broker as run_broker

    run_broker.configure(url, queue, dedup_window, retention, renderer)


@broker.command(epilog=_ENDINGS)
@_url
@output_format
def stats(url: str, renderer: Renderer) -> None:
    """Show database and cache statistics.

    \b
    chsim broker stats
    """
    from clickhouse_sim.cli.actions import broker as run_broker

    run_broker.stats(url, renderer)
