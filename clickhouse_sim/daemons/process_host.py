"""How injected faults end a real replica process, and what outlives it."""

from __future__ import annotations

import asyncio
import os
import shutil
import signal
from dataclasses import dataclass
from pathlib import Path
from typing import NoReturn

from replica.storage.parts.stored_names import stored_path

_RESPONSE_SECONDS = 0.5  # an endpoint's thread sends the response meanwhile


@dataclass(frozen=True, slots=True)
class ProcessHost:
    """See `faults.injector.Host`. `parts` is the folder that holds the parts of all tables, unless it is shared."""

    parts: Path | None

    def crash(self) -> NoReturn:
        os.kill(os.getpid(), signal.SIGKILL)
        raise AssertionError("SIGKILL does not return")

    def lose_disk(self) -> None:
        def lose() -> None:
            if self.parts:
                shutil.rmtree(self.parts, ignore_errors=True)
            self.crash()

        asyncio.get_running_loop().call_later(_RESPONSE_SECONDS, lose)


@dataclass(frozen=True, slots=True)
class SiblingFolders:
    """See `SharedStorage`. `parent` has a folder for each server."""

    parent: Path

    async def read_folder(self, server: str, path: str) -> dict[str, bytes]:
        def read() -> dict[str, bytes]:
            folder = stored_path(self.parent / server / "data", path)
            return {file.name: file.read_bytes() for file in folder.iterdir()}

        return await asyncio.to_thread(read)
