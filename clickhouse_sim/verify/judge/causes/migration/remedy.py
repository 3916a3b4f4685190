"""Give a migration's finding a remedy that passes when it is followed.

A run shows one fault at one statement, and a remedy for that alone leads to the next finding. But a migration is
known in full, so its remedy comes from all statements of the run without faults. It has only what SQL can do.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from clickhouse_sim.verify.judge.causes.migration.clauses import cluster_clause, repetition_clauses, separation
from clickhouse_sim.verify.judge.causes.migration.inserts import insert_steps
from clickhouse_sim.verify.judge.causes.migration.statements import AppliedMigration, Step
from clickhouse_sim.verify.judge.causes.migration.swaps import swap_steps
from clickhouse_sim.verify.judge.causes.migration.views import view_steps
from clickhouse_sim.verify.judge.causes.remedies import sentences
from clickhouse_sim.verify.judge.judgement import Judgement
from clickhouse_sim.verify.judge.tables.definitions import MISSING_TABLE, WRONG_DEFINITION
from clickhouse_sim.verify.judge.tables.live_tables import upstream
from clickhouse_sim.verify.options.script import Runner
from clickhouse_sim.verify.report import Cause
from replica.protocol.plurals import listed

_SPELLED_OUT = 3  # steps; an annotation has no room for more
_WITHOUT_FAULTS = ("doubled-target", "merged-rows", "not-replicated", "refused-insert", "wrong-target")
# Of the reasons that a judgement can have, these are about the statements, and not about a stated result.
_REASONS = (
    *_WITHOUT_FAULTS,
    MISSING_TABLE,
    WRONG_DEFINITION,
    "disconnected-view",
    "local-ddl",
    "select-on-each-replica",
)
_CUT_OFF = "Without a pause, the view needs a cut-off in time: see docs/guides/migrations.md."
_OF_NAMES = (MISSING_TABLE, WRONG_DEFINITION, "changed-rows", "unexplained")  # a repetition that found other names
_OF_WRITERS = (
    "backfill-gap",
    "backfill-overlap",
    "disconnected-view",
    "live-insert",
    "missed-by-copy",
    "recreated-view",
)
# No step does the work of these causes' own remedies.
_KEPT = (
    *_WITHOUT_FAULTS,
    "changed-sharding-key",
    "failed-quorum",
    "ignored-view-error",
    "local-state",
    "local-table",
    "other-shard",
    "random-sharding-key",
    "repeated-mutation",
    "second-copy",
    "single-copy",
    "stale-detach",
    "stale-schema",
    "stale-subquery",
    "stranded-part",
    "unconfirmed-insert",
    "unfinished-mutation",
)


def with_migration_remedy(cause: Cause, migration: AppliedMigration, judgement: Judgement) -> Cause:
    """Return the cause with all that the migration needs, and with the statement to correct."""
    is_finding = judgement.is_wrong or judgement.gap == "restart-failed"
    if not is_finding or (judgement.reason and judgement.reason.kind not in _REASONS):
        return cause
    differing = (difference.table for difference in judgement.differences)
    wrong = {name for table in differing for name in upstream(table, migration.clean.tables.definitions)}
    views = list(view_steps(migration))
    steps = _steps(migration, wrong, views)
    if cause.kind == "doubled-target":  # its own remedy removes that statement
        steps = [step for step in steps if step.statement.number != cause.statement]
    blamed = [step for step in steps if step.tables & wrong or not wrong]
    is_of_writers = cause.kind in _OF_WRITERS
    pauses = any(step.needs_pause for step in steps) or (is_of_writers and not any(step in views for step in blamed))
    restart = _restart(migration) if any(step.needs_restart for step in steps) else ""
    on_cluster, repeatable = _clauses(migration, steps, is_restarted=bool(restart))

    if cause.kind in _KEPT:
        is_covered = False
    elif cause.kind == "local-ddl":
        is_covered = bool(on_cluster)
    elif judgement.gap or cause.kind in _OF_NAMES:
        is_covered = bool(repeatable) or any(step.text for step in blamed)
    else:
        is_covered = any(step.text or (restart and step.needs_restart) for step in blamed)
        is_covered |= pauses and is_of_writers
    remedy = sentences(
        "" if is_covered else cause.remedy,
        *_texts(sorted(steps, key=lambda step: step not in blamed)),
        on_cluster,
        repeatable,
        _pause(migration) if pauses else "",
        _CUT_OFF if pauses and cause.kind in ("backfill-gap", "backfill-overlap") else "",
        restart,
    )
    return replace(cause, remedy=remedy, statement=_statement(migration, cause, blamed, wrong))


def _clauses(migration: AppliedMigration, steps: Sequence[Step], *, is_restarted: bool) -> tuple[str, str]:
    """Return what the other statements need to reach all servers, and what they need to be repeated."""
    replaced = {statement for step in steps for statement in step.replaced}
    others = [statement for statement in migration.statements if statement not in replaced]
    runner, repeatable = migration.runner, []
    if runner.repeats_file or (is_restarted and runner is not Runner.LIQUIBASE):
        repeatable.append(repetition_clauses(migration, others))
    if is_restarted or runner is not Runner.ATLAS:
        repeatable.append(separation(migration, others))
    return cluster_clause(migration, others), sentences(*repeatable)


def _statement(migration: AppliedMigration, cause: Cause, blamed: Sequence[Step], wrong: set[str]) -> int:
    """Return the number of the statement to correct, or 0 if nothing points beyond the one that the fault hit."""
    if cause.statement:
        return cause.statement
    if step := next((step for step in blamed if step.text or step.needs_pause), None):
        return step.statement.number
    copies = [sent for sent in migration.statements if sent.is_copy and any(map(sent.names, wrong))]
    if copies and cause.kind in _OF_WRITERS:
        return copies[-1].number
    return blamed[0].statement.number if blamed else 0


def _steps(migration: AppliedMigration, wrong: set[str], views: list[Step]) -> list[Step]:
    """Return the steps for the whole migration. Once the writers must pause, its views can change in any way."""
    swaps = list(swap_steps(migration))
    handled = {statement for step in swaps for statement in step.replaced}
    steps = [*swaps, *insert_steps(migration, wrong, handled)]
    if any(step.needs_pause for step in (*steps, *views)):
        return [*steps, *(step for step in views if step.needs_pause)]
    ordered = {step.statement for step in views}
    return [*views, *(step for step in steps if step.statement not in ordered)]


def _texts(steps: Sequence[Step]) -> list[str]:
    steps = [step for step in steps if step.text]
    texts = [step.text for step in steps[:_SPELLED_OUT]]
    if rest := steps[_SPELLED_OUT:]:
        texts.append(f"Also correct {listed(step.statement.label for step in rest)}.")
    return texts


def _restart(migration: AppliedMigration) -> str:
    """Return how to keep the runner from resuming at the failed statement, if it may."""
    if migration.runner.repeats_file:
        return ""
    if migration.runner is Runner.LIQUIBASE:
        return "Keep the statements that empty, fill and swap a table in one changeset."
    return f"After a failure, apply the file again from its start, and state that with --runner {Runner.PLAIN}."


def _pause(migration: AppliedMigration) -> str:
    tables = listed(map(migration.name, sorted(migration.live)))
    return f"During the migration, pause the writers of {tables}, and state that with --live none."
