"""clickhouse-sim: run a replicated cluster, ask it, break it, understand it."""

import logging

from clickhouse_sim._moved import MOVED
from coordinator._aliases import register_aliases

__version__ = "0.2.0"

# The application configures logging.
logging.getLogger(__name__).addHandler(logging.NullHandler())

register_aliases(__name__, MOVED)
