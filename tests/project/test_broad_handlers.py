"""Code that catches every exception must not hide programming errors.

A catch-all handler ends with a bare `raise` or passes the error to the event loop's exception handler, which logs it
in a server and fails the run in the simulator. Anything else needs an entry in `REVIEWED`.
"""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator

import pytest

from tests.support.paths import ROOT

PACKAGES = ("coordinator", "replica", "clickhouse_sim")
BROAD = {"Exception", "BaseException", "ExceptionGroup", "BaseExceptionGroup", "NameError", "AssertionError"}
KEYWORDS = re.compile("|".join([*BROAD, r"except\s*:", "exception"]))  # a file without these need not be parsed

# File, then one entry per handler: its function, and where the error goes.
REVIEWED: dict[str, list[tuple[str, str]]] = {
    "coordinator/clients/kazoo_client.py": [
        ("_die", "marks the SessionLost that it has just set"),
        ("_retire", "kazoo's stop() on a dead session"),
        ("_retire", "kazoo's close() on a dead session"),
    ],
    "clickhouse_sim/endpoints/http/connection.py": [("run", "the request's handler raises it again")],
    "coordinator/clients/kazoo_connection.py": [("_guarded", "as on kazoo's thread, any failure ends the session")],
    "coordinator/clients/kazoo_handler.py": [("run", "kazoo's own thread; its end ends the session")],
    "coordinator/clients/local_client.py": [("die", "marks the SessionLost that it has just set")],
    "coordinator/primitives/shielded.py": [("_heard", "the caller is gone; the simulator checks the task itself")],
    "coordinator/service/server.py": [("_fail", "logged, and raised by wait_failed")],
    "replica/replication/async_insert/queue.py": [
        ("_outcome_of", "reports everything but ClickHouseError to the loop"),
        ("_heard", "marks the ClickHouseError from _outcome_of"),
    ],
    "replica/cluster/database/worker.py": [("run", "_report reports everything but known errors to the loop")],
    "replica/cluster/ddl_queue/worker.py": [
        ("_executed", "_status_of reports everything but known errors to the loop"),
        ("_outcome", "as in _executed"),
    ],
    "clickhouse_sim/daemons/flight_peers.py": [("call", "raised in the task that awaits the request")],
    "clickhouse_sim/sql/execute/ddl_statements.py": [("run", "raised in the task that awaits the statement")],
    "replica/storage/runtime/thread_pool.py": [("_execute", "raised in the task that awaits the job")],
    "replica/storage/transfer/flight_host.py": [("answer", "returned to the client; not used in the simulator")],
    "clickhouse_sim/cli/output/failures.py": [("invoke", "raises unknown errors")],
    "clickhouse_sim/cli/output/watch.py": [("_refreshed", "raises unknown errors")],
    "clickhouse_sim/client/flight.py": [("carry", "raised in the calling thread")],
    "clickhouse_sim/daemons/replica.py": [("_serve", "raised after shutdown")],
    "clickhouse_sim/ingest/partition_log/broker.py": [("_flush", "raised in each waiting request")],
    "clickhouse_sim/ingest/partition_log/http_server.py": [("_respond", "logged and returned as status 500")],
    "clickhouse_sim/simulation/reports/verdict.py": [("judged", "becomes a failing verdict")],
    "clickhouse_sim/simulation/world/loop.py": [("end_tasks", "on_task_error receives each error")],
    "clickhouse_sim/verify/reading/connection.py": [("run", "raised in the thread that uses the result")],
    "clickhouse_sim/verify/search/execution/jobs.py": [("_run", "raised in the parent process")],
    "clickhouse_sim/verify/program/warm/hook/sitecustomize.py": [
        ("_needs_finalizers", "a class of the program may raise anything, and the exit is then the usual one"),
        ("_main", "the parent exits, and all starts are cold"),
        ("run", "the program imports that module itself"),
    ],
}


def is_broad(*types: ast.expr | None) -> bool:
    return any(each is None or BROAD & {getattr(node, "id", "") for node in ast.walk(each)} for each in types)


def called(node: ast.AST) -> str:
    return ast.unparse(node.func).rpartition(".")[2] if isinstance(node, ast.Call) else ""


def may_hide(node: ast.AST) -> bool:
    if isinstance(node, ast.ExceptHandler) and is_broad(node.type):
        reports = any(
            isinstance(each, ast.Expr) and called(each.value) == "call_exception_handler" for each in node.body
        )
        leaves = any(isinstance(each, ast.Return | ast.Break | ast.Continue) for each in ast.walk(node))
        return not reports and (leaves or ast.unparse(node.body[-1]) != "raise")
    if isinstance(node, ast.Call):
        return (
            (called(node) == "suppress" and is_broad(*node.args))
            or (called(node) == "exception" and not node.args)
            or any(each.arg == "return_exceptions" for each in node.keywords)
        )
    return False


def suspects(node: ast.AST, function: str = "<module>") -> Iterator[str]:
    """Yield the enclosing function of each construct that may hide an error."""
    if may_hide(node):
        yield function
    for child in ast.iter_child_nodes(node):
        yield from suspects(
            child, node.name if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef) else function
        )


def test_every_catch_all_raises_reports_or_is_reviewed() -> None:
    found = {
        path.relative_to(ROOT).as_posix(): functions
        for package in PACKAGES
        for path in sorted((ROOT / package).rglob("*.py"))
        if KEYWORDS.search(text := path.read_text("utf-8")) and (functions := sorted(suspects(ast.parse(text))))
    }
    assert found == {file: sorted(name for name, _ in entries) for file, entries in REVIEWED.items()}, __doc__


@pytest.mark.parametrize(
    ("code", "hides"),
    [
        ("try: f()\nexcept: pass", True),
        ("try: f()\nexcept (OSError, Exception): log.exception('failed')", True),
        ("try: f()\nexcept* Exception: pass", True),
        ("try: f()\nexcept Exception as e: raise Aborted() from e", True),
        ("try: f()\nexcept Exception:\n if quiet: return\n raise", True),
        ("with contextlib.suppress(BaseException): f()", True),
        ("asyncio.gather(f(), return_exceptions=True)", True),
        ("task.exception()", True),
        ("try: f()\nexcept OSError: pass", False),
        ("try: f()\nexcept BaseException: close(); raise", False),
        ("try: f()\nexcept Exception as e: loop.call_exception_handler({'exception': e})", False),
    ],
)
def test_the_check_recognizes_each_form(code: str, hides: bool) -> None:
    assert bool(list(suspects(ast.parse(code)))) == hides
    assert KEYWORDS.search(code) or not hides
