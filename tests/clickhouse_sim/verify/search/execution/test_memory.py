"""The memory of a verification does not grow with its runs or kills."""

import gc
import weakref

import pytest

from clickhouse_sim.verify.backends.model import backend
from tests.clickhouse_sim.verify.programs import PASSED, finding


@pytest.mark.slow
def test_the_clusters_of_long_runs_are_freed(verify, no_clock_tick, monkeypatch, request):
    trials, alive, start = weakref.WeakSet(), [], backend.ModelBackend.start

    def counting(self):
        trials.add(self._trial)
        alive.append(len(trials))
        start(self)

    monkeypatch.setattr(backend.ModelBackend, "start", counting)
    monkeypatch.setattr(backend, "_STATEMENTS_PER_COLLECTION", 1)
    request.addfinalizer(gc.enable)
    gc.disable()
    assert finding(verify("--faults lost-request,lost-response", "retry(EVENTS)")) == PASSED
    assert len(alive) == 4
    assert max(alive) <= 2  # a thread may still hold the previous one


@pytest.mark.slow
def test_killed_servers_are_freed_during_a_sweep(verify, no_clock_tick, monkeypatch):
    servers, alive = weakref.WeakSet(), []
    new_server, finish = backend.RecordingServer, backend.ModelBackend.finish

    def tracked(*arguments):
        servers.add(server := new_server(*arguments))
        return server

    def counting(self, *arguments):
        gc.collect()
        alive.append(len(servers))
        return finish(self, *arguments)

    monkeypatch.setattr(backend, "RecordingServer", tracked)
    monkeypatch.setattr(backend.ModelBackend, "finish", counting)
    program = "for number in range(24): retry([{'id': number}])"
    assert finding(verify("--faults kill-after-commit", program)) == PASSED
    assert 3 <= max(alive) <= 12
