"""Ctrl-C during the imports of a command leaves no traceback, whatever Python makes of it."""

import subprocess
import sys

import pytest

PROGRAM = """
import signal, sys, threading
from clickhouse_sim.cli.entry import main

def interrupt(*_):
    signal.raise_signal(signal.SIGINT)

def as_another_error():  # Python 3.11 raises RuntimeError
    type("Owner", (), {{"field": type("Field", (), {{"__set_name__": interrupt}})()}})

def in_an_extension():  # as NumPy's import_array() does
    sys.excepthook(KeyboardInterrupt, KeyboardInterrupt(), None)
    raise ImportError("numpy._core.multiarray failed to import")

def in_a_finalizer():
    type("Garbage", (), {{"__del__": interrupt}})()
    threading.Event().wait(60)

class Finder:
    def find_spec(name, *_):
        if name == "click":
            {how}()

signal.signal(signal.SIGINT, signal.default_int_handler)
sys.meta_path.insert(0, Finder)
main()
"""


@pytest.mark.parametrize("how", ["interrupt", "as_another_error", "in_an_extension", "in_a_finalizer"])
def test_an_interrupted_import(how):
    command = [sys.executable, "-c", PROGRAM.format(how=how), "--version"]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout, done.stderr) == (130, "", "")
