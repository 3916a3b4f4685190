"""Default names, durations and broker URL."""

from __future__ import annotations

DEFAULT_PARTITION = "Default"
DEFAULT_GROUP = "default"
DEFAULT_WINDOW_SECONDS = 3600
DEFAULT_LEASE_SECONDS = 60
DEFAULT_URL = "http://127.0.0.1:6632"
