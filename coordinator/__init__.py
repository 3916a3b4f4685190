"""A ZooKeeper-compatible coordinator and its clients.

Znodes, sessions, watches and atomic multis, as ZooKeeper and ClickHouse Keeper define them. This package
has never heard of a table. `coordinator.api` is the port that everything above speaks.
"""

import logging

# The application configures logging.
logging.getLogger(__name__).addHandler(logging.NullHandler())
