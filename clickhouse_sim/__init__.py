"""clickhouse-sim: run a replicated cluster, ask it, break it, understand it."""

import sys

from clickhouse_sim._imports import Finder

__version__ = "0.8.0"

sys.meta_path.insert(0, Finder)
