"""The sync helpers with the system calls of macOS substituted."""

from __future__ import annotations

import errno
import fcntl
import os
from contextlib import nullcontext
from pathlib import Path

import pytest

from coordinator.primitives.durability import sync_directory, sync_file


@pytest.mark.parametrize(("error", "expected"), [(0, [51]), (errno.ENOTSUP, [51, "fsync"]), (errno.EIO, [51])])
def test_full_sync_falls_back_only_if_unsupported(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, error: int, expected: list[object]
) -> None:
    calls: list[object] = []

    def control(descriptor: int, command: int) -> None:
        calls.append(command)
        if error:
            raise OSError(error, "failed")

    monkeypatch.delattr(os, "fdatasync", raising=False)
    monkeypatch.setattr(os, "fsync", lambda descriptor: calls.append("fsync"))
    monkeypatch.setattr(fcntl, "F_FULLFSYNC", 51, raising=False)
    monkeypatch.setattr(fcntl, "fcntl", control)
    for sync in (lambda: sync_file(-1), lambda: sync_directory(tmp_path)):
        with pytest.raises(OSError, match="failed") if error == errno.EIO else nullcontext():
            sync()
    assert calls == expected * 2
