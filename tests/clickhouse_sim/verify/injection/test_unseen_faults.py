"""A fault counts only if the client still waits for its error."""

import asyncio

import pytest

from clickhouse_sim.verify.injection.firing import Firing
from tests.clickhouse_sim.verify.programs import PASSED, finding

pytestmark = pytest.mark.slow

# It times out when the file TIMEOUT appears, and then relies on staying on its server.
PROGRAM = """
from http.client import HTTPConnection
from select import select
server = sql("SELECT hostName()")
connection = HTTPConnection(os.environ["CLICKHOUSE_HOST"], int(os.environ["CLICKHOUSE_PORT"]))
connection.request("POST", "/?async_insert=0", "INSERT INTO events (id) VALUES (1)")
while not (os.path.exists(TIMEOUT) or select([connection.sock], [], [], 0.01)[0]): pass
if os.path.exists(TIMEOUT):
    connection.close()
    while os.path.exists(TIMEOUT): time.sleep(0.01)
    is_wrong = sql("SELECT hostName()") != server
else:
    is_wrong = connection.getresponse().status != 200 and MISHANDLES_ERRORS
if is_wrong: sql("INSERT INTO events (id) VALUES (1), (1)")
"""


@pytest.mark.parametrize(
    ("timeouts", "mishandles_errors", "verdict"),
    [(1, False, "exactly once"), (2, True, "duplicated"), (99, True, "inconclusive")],
)
def test_a_run_is_repeated_if_the_client_left_first(
    verify, tmp_path, monkeypatch, timeouts, mishandles_errors, verdict
):
    timeout, hit, hits = tmp_path / "timeout", Firing._hit, []

    async def slow_hit(faults, injection, statement, *arguments, **options):
        hits.append(injection)
        if len(hits) <= timeouts:
            timeout.touch()
            while not faults.clients[statement].has_left():
                await asyncio.sleep(0.01)
        try:
            await hit(faults, injection, statement, *arguments, **options)
        finally:
            timeout.unlink(missing_ok=True)

    monkeypatch.setattr(Firing, "_hit", slow_hit)
    program = f"TIMEOUT, MISHANDLES_ERRORS = {str(timeout)!r}, {mishandles_errors}{PROGRAM}"
    found, cause = finding(verify("--faults proxy-504-after --position 1", program))
    assert (found, cause == "short-timeout") == (verdict, verdict == "inconclusive")


def test_no_failover_follows_a_statement_that_succeeded_while_a_fault_waited(verify, tmp_path, monkeypatch):
    timeout, hit = tmp_path / "timeout", Firing._hit

    async def outlast_next_statement(faults, hit):
        timeout.touch()
        while not any(later.ended for later in faults._history.statements[hit.statement.number :]):
            await asyncio.sleep(0.01)

    async def signalled_hit(*arguments, **options):
        try:
            await hit(*arguments, **options)
        finally:
            timeout.unlink(missing_ok=True)

    monkeypatch.setattr(Firing, "_await_next_second", outlast_next_statement)
    monkeypatch.setattr(Firing, "_hit", signalled_hit)
    asks_again = PROGRAM.replace("connection.close()", "connection.close(); server = sql('SELECT hostName()')")
    program = f"TIMEOUT, MISHANDLES_ERRORS = {str(timeout)!r}, False{asks_again}"
    assert finding(verify("--faults proxy-504-after --position 1", program)) == PASSED
