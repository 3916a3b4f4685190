"""The thread that responds to the monitor's requests for routes."""

import threading

import pytest

from clickhouse_sim.verify.program.confinement.routes import served


def test_an_interrupt_during_the_start_of_the_thread_gives_no_traceback(monkeypatch):
    threads, problems, start = [], [], threading.Thread.start

    def interrupted(thread):
        threads.append(thread)
        raise KeyboardInterrupt

    with monkeypatch.context() as patch:
        patch.setattr(threading.Thread, "start", interrupted)
        with pytest.raises(KeyboardInterrupt), served(lambda address: None):
            pass
    monkeypatch.setattr(threading, "excepthook", problems.append)
    start(threads[0])  # it gets its turn only after the sockets are closed
    threads[0].join()
    assert problems == []
