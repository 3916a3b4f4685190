"""Compare the definitions of tables and views with those that the run without faults leaves."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

from clickhouse_sim.verify.history.observation import Observation
from clickhouse_sim.verify.history.tables import Definition, Definitions
from clickhouse_sim.verify.report import Cause
from replica.api.commands import DropTable, ModifyQuery
from replica.protocol.quoting import abbreviated

WRONG_DEFINITION, MISSING_TABLE = "wrong-definition", "missing-table"
_SHOWN_CHARACTERS = 120
_NONE: Counter[Definition] = Counter()


def changes_schema(seen: Observation) -> bool:
    """Return True if a job has changed a definition, or replaced a view. A consumer is meant to insert rows."""
    if seen.history.traffic.services or seen.exit.stopped_at:
        return False
    initial = seen.history.initial
    commands = (command for command in seen.history.commands() if isinstance(command, DropTable | ModifyQuery))
    replaced = (each for command in commands for each in initial.get(f"{command.database}.{command.table}", ()))
    return seen.tables.definitions != initial or any(definition.source for definition in replaced)


def stable_definitions(found: Definitions, first: Definitions, second: Definitions) -> Definitions:
    """Keep the names that both runs without faults leave with one definition. Others have a generated part."""
    return {name: each for name, each in found.items() if name in first and first[name] == second.get(name)}


def wrong_definition(seen: Observation, clean: Observation) -> Cause | None:
    """Find a name that lacks its new definition, or has one that it should not.

    The number of servers does not count: after a failover, a statement without ON CLUSTER reaches another one.
    """
    if not seen.conditions.statements.reads_definitions:
        return None
    for name, expected in clean.tables.definitions.items():
        if _is_swapped_out(name, clean):
            continue
        found, initial = seen.tables.definitions.get(name, _NONE), clean.history.initial.get(name, _NONE)
        new = [definition for definition in expected if definition not in initial]
        wanted = next(iter(new or expected))
        if not found:
            if _is_emptied_staging_table(name, clean):
                continue
            why = f"{name} does not exist, although it does after the run without faults."
        elif strays := [each for each in found if each not in expected or (new and found.keys().isdisjoint(new))]:
            state = "its old definition" if strays[0] in initial else "another definition"
            why = f"{name} has {state}: {contrast(strays[0], wanted)}."
        else:
            continue
        remedy = "Repeat each statement until it succeeds, and make it safe to repeat."
        return Cause(WRONG_DEFINITION, why, remedy)
    return None


def missing_table(seen: Observation, clean: Observation) -> Cause | None:
    """Find a table of the schema that should have rows, but that restarts have left without its name."""
    if not (seen.exit.restarts and seen.conditions.statements.reads_definitions):
        return None
    for name, expected in clean.tables.definitions.items():
        contents, initial = clean.tables.contents.get(name), clean.history.initial.get(name)
        if not (initial and (name in seen.conditions.others.live or (contents and contents.rows))):
            continue
        if seen.tables.definitions.get(name, _NONE).total() < min(initial.total(), expected.total()):
            return Cause(
                MISSING_TABLE,
                f"{name} no longer exists, and another attempt does not bring it back.",
                "Replace it in one step, with EXCHANGE TABLES. Begin with CREATE OR REPLACE TABLE for the new table, "
                "and drop the old one only after the exchange.",
            )
    return None


def _is_swapped_out(name: str, clean: Observation) -> bool:
    """Return True for the old table that a swap leaves. After a second attempt, it is that of the first."""
    return name not in clean.history.initial and clean.history.origins().get(name) in clean.tables.definitions


def _is_emptied_staging_table(name: str, clean: Observation) -> bool:
    contents = clean.tables.contents.get(name)
    return contents is not None and not contents.rows and name in clean.staging_tables()


def contrast(found: Definition, wanted: Definition) -> str:
    """Quote both statements from their first different word to their last."""
    ours, theirs = found.sql.split(), wanted.sql.split()
    for end in (0, -1):
        while ours and theirs and ours[end] == theirs[end]:
            del ours[end], theirs[end]
    return f"{_quoted(ours)} in place of {_quoted(theirs)}"


def _quoted(words: Sequence[str]) -> str:
    return f'"{abbreviated(" ".join(words), _SHOWN_CHARACTERS)}"' if words else "nothing"
