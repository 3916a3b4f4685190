"""One replica: what a ClickHouse server does with its ReplicatedMergeTree tables.

Parts, the log, the queue and the pools. All I/O uses `coordinator.api` or the ports of `replica.runtime.environment`.
"""

import logging

from coordinator._aliases import register_aliases
from replica._moved import MOVED

# The application configures logging.
logging.getLogger(__name__).addHandler(logging.NullHandler())

register_aliases(__name__, MOVED)
