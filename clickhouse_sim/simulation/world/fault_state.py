"""The state of injected faults on machines and clients. It persists across restarts of a replica."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from replica.storage.runtime.environment import PartFiles


@dataclass(slots=True)
class MachineFaults:
    """Jobs take `slowdown` times as long. `corrupt`, if set, changes each part that the machine receives.

    Each merge or mutation takes `merge_seconds` longer, and each fetch `fetch_seconds`. A running one notices a
    change within a second.
    """

    slowdown: int = 1
    corrupt: Callable[[PartFiles], PartFiles] | None = None
    merge_seconds: float = 0
    fetch_seconds: float = 0


@dataclass(slots=True)
class ClientBehavior:
    """Whether clients send each insert twice, and how long they wait for a response.

    After its timeout, a client retries on another server while the first request is still running. A client that
    `hangs_up` closes its connection, so the server cancels the request.
    """

    sends_twice: bool = False
    hangs_up: bool = False
    timeout_seconds: float = 60
