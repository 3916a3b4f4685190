"""A confined engine can import all of the standard library, and can read no other Python files and use no socket."""

import json
import os
import socket
import subprocess
import sys
import sysconfig
import tempfile
from pathlib import Path

import pytest

from replica.definition.sql_engine.engine import SqlEngine
from replica.definition.sql_engine.landlock import landlock_version
from tests.support.paths import ROOT

pytestmark = pytest.mark.skipif(not landlock_version(), reason="this kernel has no Landlock")

CONFINED = """
import json, socket, sys
from pathlib import Path
root, scratch, confined, *extra = sys.argv[1:]
standard = [*sys.path, *extra]
sys.path.append(root)
from replica.definition.sql_engine.child import confine
if confined:
    confine(standard, Path(scratch))
def works(function, argument):
    try:
        function(argument)
    except (ImportError, OSError):
        return False
    return True
"""
WITH_SIDE_EFFECTS = {"antigravity", "this"}


def results(expression, scratch, *extra, confined=True):
    program = f"{CONFINED}\nprint(json.dumps({expression}))"
    command = [sys.executable, "-I", "-S", "-c", program, ROOT, scratch, "yes" if confined else "", *extra]
    return json.loads(subprocess.run(command, stdout=subprocess.PIPE, check=True).stdout)


def test_every_standard_module_can_be_imported_after_the_confinement(tmp_path):
    names = [*sorted(sys.stdlib_module_names - WITH_SIDE_EFFECTS), "encodings.idna", "email.mime.text"]
    importable = f"[name for name in {names} if works(__import__, name)]"
    unconfined = results(importable, tmp_path, confined=False)
    assert {"array", "zlib", "zoneinfo"} <= set(unconfined)
    assert results(importable, tmp_path) == unconfined


def test_the_threads_that_run_queries_are_confined():
    engine = SqlEngine()
    try:
        with engine.connect() as connection:
            connection.query("SELECT sum(number) FROM numbers_mt(1000000) SETTINGS max_threads = 4")
            threads = [path.read_text() for path in Path(f"/proc/{engine.process.pid}/task").glob("*/status")]
    finally:
        engine.stop()
    if "NoNewPrivs:\t1" in Path("/proc/self/status").read_text():
        pytest.skip("all threads inherit the flag that marks the confined ones")
    assert sum("NoNewPrivs:\t0" in status for status in threads) == 1  # it removes the scratch folder at the end


def test_only_standard_modules_are_readable(tmp_path):
    library, scratch = tmp_path / "library", tmp_path / "scratch"
    scratch.mkdir()
    names = ["sitecustomize.py", "__pycache__/sitecustomize.pyc", "site-packages/secrets.py", "json/decoder.py"]
    for path in (library / name for name in names):
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text("password = 1")
    installed = [pytest.__file__, sysconfig.get_makefile_filename(), ROOT / "pyproject.toml"]
    paths = [*(library / name for name in names), *installed, "/etc/passwd", f"/proc/{os.getpid()}/environ"]
    readable = f"[path for path in {list(map(str, paths))} if works(open, path)]"
    assert results(readable, scratch, library) == [str(library / "json/decoder.py")]


@pytest.mark.parametrize(
    ("version", "family", "kind", "use"),
    [
        (4, "AF_INET", "SOCK_STREAM", "connect"),
        (9, "AF_UNIX", "SOCK_STREAM", "connect"),
        (9, "AF_UNIX", "SOCK_DGRAM", "connect"),
        (10, "AF_INET", "SOCK_DGRAM", "connect"),
        (10, "AF_INET", "SOCK_DGRAM", "sendto"),
    ],
)
def test_a_local_server_cannot_be_reached(version, family, kind, use):
    if landlock_version() < version:
        pytest.skip(f"this needs Landlock ABI {version}")
    # Even a socket in the scratch folder is out of reach. Its path must be short.
    with (
        tempfile.TemporaryDirectory() as scratch,
        socket.socket(getattr(socket, family), getattr(socket, kind)) as own,
    ):
        own.bind(f"{scratch}/socket" if family == "AF_UNIX" else ("127.0.0.1", 0))
        if kind == "SOCK_STREAM":
            own.listen()
        arguments = (b"data", own.getsockname()) if use == "sendto" else (own.getsockname(),)
        reaches = f"works(lambda client: client.{use}(*{arguments}), socket.socket(socket.{family}, socket.{kind}))"
        assert results(reaches, scratch, confined=False)
        assert not results(reaches, scratch)
