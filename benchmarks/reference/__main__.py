"""Run one replica: `python -m benchmarks.reference FOLDER HTTP_PORT INTERSERVER_PORT`.

The folder has `config.xml`. SIGKILL is a crash, and the same command starts the replica again.
"""

from __future__ import annotations

import os
import sys
import threading
from pathlib import Path
from uuid import uuid4

from chdb import _chdb

from benchmarks.reference import insert_queue
from benchmarks.reference.part_sender import PartSender
from benchmarks.reference.patches import patch

_LISTEN = "SYSTEM START LISTEN TCP; SYSTEM START LISTEN HTTP"
_FOREVER = "SELECT sleepEachRow(1) FROM system.numbers SETTINGS max_block_size = 1 FORMAT Null"


def main(folder: str, http_port: str, interserver_port: str) -> None:
    os.chdir(folder)  # clickhouse-local reads ./config.xml.
    _create_default_database()
    threading.Thread(target=PartSender(int(interserver_port), int(http_port)).serve_forever, daemon=True).start()
    patch(int(interserver_port))
    # The queue needs the running engine, and must be there before the first client. The engine waits for the pipe.
    reader, writer = os.pipe()
    threading.Thread(target=_start_insert_queue, args=(writer,), daemon=True).start()
    wait = f"SELECT * FROM file({reader}, LineAsString) FORMAT Null"
    # This entry runs clickhouse-local, which can listen, but only until its last query ends.
    _chdb.query(f"{wait}; {_LISTEN}; {_FOREVER}", "TabSeparated", path=os.path.abspath("data"))  # type: ignore[attr-defined]


def _start_insert_queue(pipe: int) -> None:
    insert_queue.start()
    os.close(pipe)


def _create_default_database() -> None:
    """Give clients an Atomic database, as a server does. The embedded build's own default is an Overlay."""
    definition = Path("data/metadata/default.sql")
    if definition.exists():
        return
    uuid = str(uuid4())
    Path("data/store", uuid[:3], uuid).mkdir(parents=True)
    definition.parent.mkdir()
    definition.write_text(f"ATTACH DATABASE _ UUID '{uuid}' ENGINE = Atomic\n")


if __name__ == "__main__":
    main(*sys.argv[1:])
