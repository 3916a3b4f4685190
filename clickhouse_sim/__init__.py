"""clickhouse-sim: run a replicated cluster, ask it, break it, understand it."""

import logging
import sys

from clickhouse_sim._imports import Finder

__version__ = "0.7.0"

# The application configures logging.
logging.getLogger(__name__).addHandler(logging.NullHandler())

sys.meta_path.insert(0, Finder)
