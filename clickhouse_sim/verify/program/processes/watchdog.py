"""Remove a run's processes and files if `chsim verify` dies, even by SIGKILL.

A shell in its own session reads a pipe, which closes when verify ends. Only then does it start Python, so a normal
run costs one `sh`.
"""

from __future__ import annotations

import os
import secrets
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import IO

from clickhouse_sim._imports import child_environment
from clickhouse_sim.verify.program.processes.processes import ProcessFinder

_SCRIPT = 'trap "" HUP INT TERM; pid=; while read -r line; do pid=$line; done; exec "$@" $pid'


@dataclass(frozen=True, slots=True)
class Watchdog:
    """`state` is the program's empty folder, and `output` the path for its stdout and stderr."""

    state: Path
    output: Path
    _pipe: IO[bytes]

    @property
    def run_id(self) -> str:
        return id_of(self.state)

    def follow(self, pid: int) -> None:
        """Name the program's first process. Until then, the program is found by its environment."""
        with suppress(BrokenPipeError):  # the run does not depend on the watchdog
            self._pipe.write(b"%d\n" % pid)


def id_of(state: Path) -> str:
    """Return a run's id. Letters and digits alone are valid in the name of a topic, group, schema, bucket or key."""
    return "chsim" + state.parent.name.rpartition("-")[2]


def folder_prefix() -> str:
    """Return what the paths of all private folders begin with."""
    return os.path.join(tempfile.gettempdir(), "chsim-verify-")


def state_beside(output: str) -> str:
    """Take the real path of a file. Return the state folder of the run whose output it is, or an empty string."""
    folder = os.path.join(tempfile.gettempdir(), Path(output).parent.name)
    state, expected = _contents(Path(folder))
    return str(state) if folder.startswith(folder_prefix()) and os.path.realpath(expected) == output else ""


@contextmanager
def after_death(module: str, folder: Path, *, stderr: int | None = subprocess.DEVNULL) -> Iterator[IO[bytes]]:
    """Run `python -m MODULE FOLDER` if this process dies during the block, or if the block raises.

    The last line that is written to the yielded pipe is a further argument.
    """
    with subprocess.Popen(
        ["/bin/sh", "-c", _SCRIPT, "chsim-watchdog", sys.executable, "-m", module, folder],
        bufsize=0,
        stdin=subprocess.PIPE,
        stdout=subprocess.DEVNULL,
        stderr=stderr,
        env={**os.environ, **child_environment()},
        start_new_session=True,
    ) as shell:
        assert shell.stdin is not None
        try:
            yield shell.stdin
        except BaseException:
            shell.communicate()  # an interrupt can come before the caller knows the program's pid
            raise
        finally:
            shell.kill()


@contextmanager
def watchdog() -> Iterator[Watchdog]:
    """Create a run's private folder, and remove it after the `with` block."""
    folder = Path(folder_prefix() + secrets.token_hex(8))
    try:
        with after_death(__name__, folder) as pipe:
            folder.mkdir(0o700)  # after the watchdog, so that it is never unwatched
            state, output = _contents(folder)
            state.mkdir(0o700)
            yield Watchdog(state, output, pipe)
            _remove(folder)
    except BaseException:
        _remove(folder)
        raise


def _contents(folder: Path) -> tuple[Path, Path]:
    return folder / "state", folder / "output"


def _remove(folder: Path) -> None:
    """The program may have made its folders read-only."""
    for parent, names, _ in os.walk(folder):
        for path in (Path(parent, name) for name in names):
            with suppress(OSError):
                if not path.is_symlink():
                    path.chmod(0o700)
    shutil.rmtree(folder, ignore_errors=True)


def _clean_up(folder: str, pid: str = "") -> None:
    ProcessFinder(*_contents(Path(folder)), role=None).kill(int(pid) if pid else None)
    _remove(Path(folder))


if __name__ == "__main__":
    _clean_up(*sys.argv[1:])
