"""One replica: what a ClickHouse server does with its ReplicatedMergeTree tables.

Parts, the log, the queue and the pools. All I/O uses `coordinator.api` or the ports of
`replica.storage.runtime.environment`.
"""

import logging

__version__ = "0.8.0"  # that of clickhouse_sim, which may not import this package early

# The application configures logging.
logging.getLogger(__name__).addHandler(logging.NullHandler())
