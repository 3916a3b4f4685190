"""A test of `replica/` that uses real time must be marked."""

import asyncio
import threading

import pytest

from tests.support.virtual_time import is_real_time


@pytest.fixture(autouse=True)
def _refuse_real_time(request, monkeypatch):
    def refuse(*arguments):
        pytest.fail(
            "This test starts a thread or a real event loop. Use `async def` with `cluster`, or mark it real_time."
        )

    if not is_real_time(request.node):
        monkeypatch.setattr(threading.Thread, "start", refuse)
        monkeypatch.setattr(asyncio.BaseEventLoop, "run_forever", refuse)
