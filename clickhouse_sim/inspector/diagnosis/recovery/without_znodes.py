"""What the servers report about tables whose znodes cannot be read.

Without znodes, a wait cannot be followed to its root, and no remedy is known to be safe. These findings therefore
name the server's own reason and have no steps.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator

from clickhouse_sim.inspector.diagnosis.causes import Verdict, reported_reason
from clickhouse_sim.inspector.diagnosis.facts.server_reasons import reported_cause
from clickhouse_sim.inspector.diagnosis.findings import Finding, Severity
from clickhouse_sim.inspector.diagnosis.remedies.templates import advice
from clickhouse_sim.inspector.diagnosis.wording import entry_count
from clickhouse_sim.inspector.model.table import ServerState
from replica.protocol.quoting import abbreviated


def reported_problems(state: ServerState, host: str) -> Iterator[Finding]:
    for kind, evidence in _problems(state, host):
        name, path = ".".join(state.table_name), state.status["zookeeper_path"]
        yield Finding(Severity.ERROR, kind, name, path, state.replica, evidence, advice("znodes-not-read"))


def _problems(state: ServerState, host: str) -> Iterator[tuple[str, str]]:
    if state.status["is_readonly"]:
        evidence = f"The table is read-only on {host}.{reported_reason(state)}"
        if state.status["is_session_expired"]:
            evidence += " The server has no ZooKeeper session."
        yield "replica-readonly", evidence
    stuck: dict[str, list[str]] = defaultdict(list)
    for znode, row in sorted(state.queue.items()):
        cause = reported_cause(state.replica, row["type"], row, is_overdue=False)
        if cause and cause.verdict is Verdict.STUCK:
            stuck[cause.kind].append(f"{state.replica} waits for {znode}. {cause.root}")
    for kind, sentences in stuck.items():
        yield kind, f"{sentences[0]} This affects {entry_count(len(sentences))}."
    failing = [row for row in state.mutations.values() if row["latest_fail_reason"] and not row["is_done"]]
    if failing and "mutation-failing" not in stuck:
        reason = abbreviated(failing[0]["latest_fail_reason"], 400).rstrip(".")
        yield "mutation-failing", f"Mutation {failing[0]['mutation_id']} fails on {state.replica}: {reason}."
