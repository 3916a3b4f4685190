"""A temporary PostgreSQL server for benchmarks and tests, run from the installed binaries."""

from __future__ import annotations

import os
import pwd
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory


def postgres_binaries() -> Path | None:
    """The folder of `initdb` and `pg_ctl`: Debian's newest, which is not on the path, or what is there, or what
    `scripts/peers postgres` has put beside the interpreter."""
    debian = sorted(Path("/usr/lib/postgresql").glob("*/bin"), key=lambda folder: float(folder.parent.name))
    on_path = [Path(found).parent for found in [shutil.which("initdb")] if found]
    folders = [*reversed(debian), *on_path, Path(sys.prefix) / "postgresql/bin"]
    return next((folder for folder in folders if (folder / "initdb").exists()), None)


@contextmanager
def postgres_server(binaries: Path, settings: str = "") -> Iterator[str]:
    """A server on a socket in a temporary folder, with its defaults but for these settings (`-c name=value`).

    Gives the address of its database `postgres`.
    """
    with TemporaryDirectory(prefix="chsim-pg-", dir="/tmp") as folder:
        account = _account(folder)
        control = [*account, str(binaries / "pg_ctl"), "-D", f"{folder}/data", "-w"]
        options = f"-c listen_addresses='' -c unix_socket_directories={folder} {settings}"
        _run(*account, str(binaries / "initdb"), "-D", f"{folder}/data", "-A", "trust", "-U", "log", "--no-sync")
        _run(*control, "-l", f"{folder}/server.log", "-o", options, "start")
        try:
            yield f"postgresql://log@/postgres?host={folder}"
        finally:
            _run(*control, "-m", "immediate", "stop")


def _account(folder: str) -> list[str]:
    """PostgreSQL refuses to run as root: then the account that Debian made for it, or nobody, gets the folder."""
    if os.getuid() != 0:
        return []
    names = {each.pw_name: each for each in pwd.getpwall()}
    owner = names.get("postgres", names["nobody"])
    os.chown(folder, owner.pw_uid, owner.pw_gid)
    return ["setpriv", f"--reuid={owner.pw_uid}", f"--regid={owner.pw_gid}", "--clear-groups"]


def _run(*command: str) -> None:
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL, cwd="/tmp")
