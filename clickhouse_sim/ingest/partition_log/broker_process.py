"""Run a broker process: database, HTTP server and periodic retention."""

from __future__ import annotations

import asyncio
import logging
import signal
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from typing import TypeVar

from clickhouse_sim.ingest.partition_log.broker import Broker
from clickhouse_sim.ingest.partition_log.errors import PartitionLogError
from clickhouse_sim.ingest.partition_log.http_server import BrokerServer
from clickhouse_sim.ingest.partition_log.opening import is_postgres, open_log
from clickhouse_sim.ingest.partition_log.settings import BrokerSettings
from clickhouse_sim.ingest.partition_log.validation import check_duration

_log = logging.getLogger(__name__)

_POSTGRES_THREADS = 1024
"""Started on demand. A request that waits for a locked partition occupies a thread but no connection."""

T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class BrokerOptions:
    """The options of `chsim broker serve`. `retention_interval` is in seconds."""

    database: str
    listen: tuple[str, int]
    retention_interval: float
    settings: BrokerSettings


def serve(options: BrokerOptions, tell: logging.Logger = _log) -> None:
    """Serve until SIGTERM or SIGINT. Raises what `open_log` does, and OSError when the address is taken."""
    check_duration("The retention interval", options.retention_interval)
    asyncio.run(_serve(options, tell))


async def _serve(options: BrokerOptions, tell: logging.Logger) -> None:
    told_to_stop = asyncio.Event()
    for number in (signal.SIGTERM, signal.SIGINT):
        asyncio.get_running_loop().add_signal_handler(number, told_to_stop.set)
    concurrent = is_postgres(options.database)
    with ThreadPoolExecutor(_POSTGRES_THREADS if concurrent else 1, thread_name_prefix="database") as threads:

        async def database(work: Callable[[], T], /) -> T:
            return await asyncio.get_running_loop().run_in_executor(threads, work)

        log = await database(lambda: open_log(options.database, options.settings))
        broker = Broker(log, database, concurrent=concurrent)
        try:
            host, port = options.listen
            server = BrokerServer(broker, host)
            port = await _listen(server, host, port)
            tell.info("The broker listens on http://%s:%d", host, port)
            if server.warning:
                tell.warning("%s", server.warning)
            retaining = asyncio.create_task(_retain(broker, options.retention_interval, tell))
            await told_to_stop.wait()
            retaining.cancel()
            await server.close()
        finally:
            await broker.close()
    tell.info("The broker stopped.")


async def _listen(server: BrokerServer, host: str, port: int) -> int:
    try:
        return await server.listen(port)
    except OSError as problem:
        why = f"Cannot listen on {host}:{port}: {problem.strerror or problem}; choose another address with --listen"
        raise OSError(problem.errno, why) from None


async def _retain(broker: Broker, interval: float, tell: logging.Logger) -> None:
    while True:
        await asyncio.sleep(interval)
        try:
            await broker.retain()
        except PartitionLogError as problem:
            tell.warning("Retention failed and will be retried: %s", problem)
