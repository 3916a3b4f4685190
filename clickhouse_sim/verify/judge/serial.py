"""Judge a run with another client by the serial runs, in which that client acts before or after the whole program.

The rule is serializability, table by table: each must end as in one of those runs.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace

from clickhouse_sim.verify.coverage import Verdict
from clickhouse_sim.verify.history.live_rows import LiveRows
from clickhouse_sim.verify.history.observation import Observation
from clickhouse_sim.verify.history.tables import Tables
from clickhouse_sim.verify.judge.judgement import Judgement, inconclusive, judge_fault, unfinished
from clickhouse_sim.verify.judge.tables.comparison import Keys, differences
from clickhouse_sim.verify.judge.tables.definitions import wrong_definition
from clickhouse_sim.verify.judge.tables.live_tables import upstream, views_in
from clickhouse_sim.verify.report import Cause
from replica.protocol.quoting import abbreviated

LIVE_ROWS = "live-rows"


def judge_serially(seen: Observation, serial: Sequence[Observation], keys: Keys) -> Judgement:
    """Of equally close runs, the last one gives the expected rows."""
    if unusable := next(filter(None, map(judge_usable, serial)), None):
        return unusable
    closest = {}
    for table in serial[-1].tables.contents:
        candidates = [run.tables for run in reversed(serial)]
        distances = [_distance(table, tables, seen.tables, keys) for tables in candidates]
        if contents := candidates[distances.index(min(distances))].contents.get(table):
            closest[table] = contents
    expected = next((run for run in serial if not wrong_definition(seen, run)), serial[-1])
    expected = replace(expected, tables=replace(expected.tables, contents=closest))
    if (second := seen.exit.second_status) is not None and bool(second) != bool(seen.exit.status):
        # A lock may refuse one copy. Its failure counts only if the tables are not right without it.
        if (alone := judge_fault(replace(seen, exit=replace(seen.exit, status=0)), expected, keys)).passed:
            return alone
        seen = replace(seen, exit=replace(seen.exit, status=second or seen.exit.status))
    if seen.history.live_error and seen.exit.status == 0:
        return _refused(seen)
    return judge_fault(seen, expected, keys)


def judge_usable(serial: Observation) -> Judgement | None:
    """Return a gap unless the tables of a serial run can serve as the right ones."""
    if stuck := unfinished(serial):
        return stuck
    if serial.history.live_error:
        return _refused(serial)
    if serial.exit.status and (cell := serial.conditions.other_client):
        if cell.table:
            why = f"A statement fails if {cell.table} has the live rows from the start."
            return inconclusive(LIVE_ROWS, why, _other_rows(cell.table))
        why = f"The command of --second-copy exited with status {serial.exit.status} when it ran first."
        return inconclusive("gave-up", why, "See its output, and make it work by itself.")
    return None


def disconnected_view(table: str, clean: Observation, after: Observation, keys: Keys) -> Judgement | None:
    """Return a loss if a view has stopped because its source was renamed, even to make way for another table.

    No error shows that. `after` is the run with the live insert after the program.
    """
    changed = {found.table for found in differences(clean.tables, after.tables, keys)}
    reached = after.tables_written(after.attempts)
    for view in views_in(clean.tables.definitions):
        target = clean.tables.shown(view.target)
        is_fed = table in upstream(view.source, clean.tables.definitions) and view.source in reached
        if not is_fed or target in changed or _has_passed(after, view.name):
            continue
        for rename in clean.history.statements:
            if any(old == view.source and not is_exchange for old, _, is_exchange in rename.renames()):
                why = (
                    f"Rows that are inserted into {table} afterwards never reach {target}, because "
                    f"{rename.label} has disconnected the view {view.name} from {view.source}."
                )
                remedy = (
                    "Swap the tables with EXCHANGE TABLES, which keeps the views of a name. Pause the writers "
                    "meanwhile, and state that with --live none."
                )
                return Judgement(Verdict.LOST, Cause("disconnected-view", why, remedy, statement=rename.number))
    return None


def _has_passed(after: Observation, view: str) -> bool:
    """Return True if the live insert has run the view, perhaps without a result. A proxy cannot see that."""
    inserts = (attempt for sent in after.history.statements if sent.is_of_other_client for attempt in sent.attempts)
    return any(view in outcome.views for attempt in inserts for outcome in attempt.view_outcomes())


def replaced_totals(table: str, clean: Observation, serial: Sequence[Observation], keys: Keys) -> Judgement | None:
    """Return a gap if a view's groups replace those of a backfill, so that the run with the later insert is wrong.

    The sign is that the live rows change the target through the backfill, and leave other rows through the view.
    """
    before, after = (run.tables for run in serial)
    pairs = (clean.tables, before), (before, after)
    unequal = set.intersection(*({found.table for found in differences(*pair, keys)} for pair in pairs))
    final, affected = clean.tables.definitions, set(_affected(table, clean))
    backfilled = clean.tables_written(clean.attempts) | clean.staging_tables()
    for view in views_in(final):
        target = clean.tables.shown(view.target)
        is_replacing = any("Replacing" in definition.engine for definition in final.get(view.target, ()))
        if view.is_grouped and is_replacing and view.target in affected and target in unequal & backfilled:
            why = (
                f"The live rows give {target} other values through {view.name} than through the backfill. The view "
                "groups each insert by itself, and a ReplacingMergeTree keeps only one result."
            )
            remedy = (
                "For totals, use a SummingMergeTree or AggregatingMergeTree, and let the view begin at a cut-off."
            )
            return inconclusive("merged-rows", why, remedy)
    return None


def unreached_tables(table: str, clean: Observation, serial: Sequence[Observation], keys: Keys) -> list[str]:
    """Return the tables in which a loss would have to show, but in which the live rows leave no trace.

    Those are the live table and the target of each new or changed view. With a cut-off, rows reach such a target
    either through the view or by the backfill.
    """
    before, after = ({found.table for found in differences(clean.tables, run.tables, keys)} for run in serial)
    copies = (attempt for sent in clean.history.statements if sent.is_copy for attempt in sent.attempts)
    reached = after | (before & (clean.tables_written(copies) | clean.staging_tables()))
    wanted = [name for name in map(clean.tables.shown, _affected(table, clean)) if name in clean.tables.contents]
    if not (wanted or before or after):
        return ["any compared table"]
    return [name for name in wanted if name not in reached]


def handed_over(table: str, clean: Observation) -> list[str]:
    """Return the tables that keep their rows while a view to them is dropped, and that a view feeds again."""
    statements, initial, final = clean.history.statements, clean.history.initial, clean.tables.definitions
    targets = []
    for view in views_in(initial):
        is_dropped = any(sent.empties(view.name) for sent in statements)
        is_kept = not any(
            sent.empties(view.target) or (sent.is_swap and sent.names(view.target)) for sent in statements
        )
        is_fed_again = any(other.source == view.source and other.target == view.target for other in views_in(final))
        if is_dropped and is_kept and is_fed_again and table in upstream(view.source, initial):
            targets.append(clean.tables.shown(view.target))
    return [target for target in dict.fromkeys(targets) if target in clean.tables.contents]


def changed_in_all(clean: Observation, serial: Sequence[Observation], keys: Keys) -> set[str]:
    """Return the tables that the live rows change, whether they come before the migration or after it."""
    return set.intersection(
        *({found.table for found in differences(clean.tables, run.tables, keys)} for run in serial)
    )


def without_common_row(table: str, target: str) -> Judgement:
    why = (
        f"No live row for {table} passes both the old and the new view to {target}, so a loss between would not show."
    )
    return inconclusive(LIVE_ROWS, why, f"Give a row that passes both filters with --live {table}=FILE.")


def without_effect(live: LiveRows, unreached: str) -> Judgement:
    row = abbreviated(", ".join(f"{name}={value}" for name, value in zip(live.types, live.rows[0], strict=True)))
    why = f"The live rows for {live.table}, such as {row}, do not change {unreached}. Their loss would not show."
    remedy = f"Add a row that passes the view's filter to --schema, or give rows with --live {live.table}=FILE."
    return inconclusive(LIVE_ROWS, why, remedy)


def _affected(table: str, clean: Observation) -> Iterator[str]:
    yield table
    final = clean.tables.definitions
    for view in views_in(final):
        is_touched = view not in clean.history.initial.get(view.name, ()) or any(
            sent.empties(view.name) for sent in clean.history.statements
        )
        if is_touched and table in upstream(view.source, final):
            yield view.target


def _distance(table: str, expected: Tables, found: Tables, keys: Keys) -> int:
    def only(tables: Tables) -> Tables:
        return Tables({name: each for name, each in tables.contents.items() if name == table}, {})

    unequal = differences(only(expected), only(found), keys)
    return sum(max(1, each.lost + each.duplicated + each.changed) for each in unequal)


def _refused(seen: Observation) -> Judgement:
    table = seen.conditions.other_client.table if seen.conditions.other_client else ""
    why = f"Even after the last statement, the live insert into {table} is refused: {seen.history.live_error}."
    return inconclusive(LIVE_ROWS, why, _other_rows(table))


def _other_rows(table: str) -> str:
    return f"Give suitable rows with --live {table}=FILE. If no other client writes meanwhile, use --live none."
