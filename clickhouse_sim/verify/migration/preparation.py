"""Prepare the verification of `--migration`: choose the new statements, the servers, and the state before them."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path

from clickhouse_sim.access.redaction import learn
from clickhouse_sim.cluster.layout import DEFAULT_REPLICAS
from clickhouse_sim.faults.catalog import Kind
from clickhouse_sim.sql.text.script import split_script
from clickhouse_sim.throwaway.cluster import ThrowawayCluster
from clickhouse_sim.verify.history.live_rows import quoted_name
from clickhouse_sim.verify.migration.batches import is_replayed
from clickhouse_sim.verify.migration.files import FileStatement, statements_in
from clickhouse_sim.verify.migration.history import Replay
from clickhouse_sim.verify.migration.names import connected, is_about_table, named
from clickhouse_sim.verify.migration.selection import Selection, selected
from clickhouse_sim.verify.migration.servers import (
    clusters_of,
    has_replicated_engine,
    is_unstated,
    last_cluster,
    macros_of,
    shows_replicas,
)
from clickhouse_sim.verify.options import Options
from clickhouse_sim.verify.options.errors import BadOptions
from clickhouse_sim.verify.options.script import Script, Step
from clickhouse_sim.verify.reading.inputs import schema_text
from clickhouse_sim.verify.report import Cause, MigrationFiles

_IN_EVERY_PATH = ("database", "table", "uuid")


@dataclass(slots=True)
class Prepared:
    """`options` have the script, and the servers that the files show. `gaps` pairs a location with a cause."""

    options: Options
    schema: str
    summary: MigrationFiles
    gaps: list[tuple[str, Cause]] = field(default_factory=list)


def prepare(path: Path, options: Options) -> Prepared:
    """Take the file or folder of `--migration`. Raises BadOptions."""
    selection = selected(path, options)
    schema = statements_in(schema_text(options.schema), options.schema, options.variables) if options.schema else []
    history, new = (
        [each for file in files.values() for each in file] for files in (selection.history, selection.new)
    )
    summary = MigrationFiles(selection.runner, len(selection.history), tuple(map(str, selection.new)))
    options = replace(options, script=_script(selection, [*schema, *history, *new]))
    if not new:
        return Prepared(options, "", summary, selection.gaps)
    if is_unstated(options) and not shows_replicas(schema, history, new):
        options, summary = replace(options, replicas=1), replace(summary, assumes_one_server=True)
    seeds = [*(each.text.sql for each in new), *_named_by_options(options)]
    needed = _needed([*schema, *filter(is_replayed, history)], seeds)
    for text in (*(each.text.with_data for each in (*needed, *new)), *map("=".join, options.variables.items())):
        learn(text)
    if options.against and not history:  # the servers may have what the model lacks
        _check_values([*schema, *new], ())
        return Prepared(options, _joined(each.text.with_data for each in schema), summary, selection.gaps)
    clusters = options.clusters
    if not options.clickhouse_config:
        clusters = tuple(dict.fromkeys([*clusters, *clusters_of(history, [*needed, *new])]))
    if not options.against:
        options = replace(options, clusters=clusters)
    with _scratch_cluster(options, clusters, macros_of(needed)) as cluster:
        known = [*_IN_EVERY_PATH, *(name for (name,) in cluster.sql("SELECT macro FROM system.macros"))]
        used = macros_of(needed if options.against else [*needed, *new])
        _check_values([*schema, *history, *new], [name for name in used if name not in known])
        replay = Replay(cluster, options.database)
        statements = _state_before(replay, options, needed, seeds, has_history=bool(history))
        return Prepared(options, _joined(statements), summary, [*selection.gaps, *replay.gaps(seeds)])


def _state_before(
    replay: Replay, options: Options, needed: Sequence[FileStatement], seeds: Sequence[str], *, has_history: bool
) -> list[str]:
    """Apply the schema and the history, and return the statements with which each run begins."""
    replay.select_database(needed)
    rows = replay.apply_schema([each for each in needed if each.path == options.schema], may_wait=has_history)
    is_result_stated = bool(options.expect or options.assertions) and (bool(rows) or replay.has_rows())
    if has_history:
        replay.select_database(needed)  # the schema may have used another
        replay.apply_history([each for each in needed if each.path != options.schema])
        inserts = [each.text.with_data for each in rows]
        statements = [*replay.as_definitions([*seeds, *(each.text.sql for each in rows)]), *inserts]
        replay.apply_schema(rows, may_wait=False)
    else:
        statements = replay.as_applied()
    if options.against:  # verify could not undo a GRANT or CREATE USER there
        statements = [sql for sql in statements if is_about_table(sql) or named(sql).statement]
    if is_result_stated:  # further rows would make it untrue
        return statements
    return [*statements, *replay.fill(seeds)]


def _script(selection: Selection, every: Sequence[FileStatement]) -> Script:
    steps: list[Step] = []
    for path, statements in selection.new.items():
        file_start, section_starts = len(steps), dict[int, int]()
        for each in statements:
            section_start = section_starts.setdefault(each.section, len(steps))
            description = named(each.text.sql).statement
            changes_session = description is not None and description.kind is Kind.SESSION
            steps.append(Step(each.text.with_data, str(path), each.line, file_start, section_start, changes_session))
    return Script(selection.runner, tuple(steps), last_cluster(every), has_replicated_engine(every))


def _named_by_options(options: Options) -> list[str]:
    """Return statements that name the tables of options such as `--live`, which the runs need too."""
    tables = [*options.tables, *options.keys, *options.expect, *(options.live or ())]
    return [*options.assertions, *(f"SELECT * FROM {quoted_name(table.replace('`', ''))}" for table in tables)]


def _needed(earlier: Sequence[FileStatement], new: Sequence[str]) -> list[FileStatement]:
    """Return the earlier statements that the new ones depend on, and those about no table, such as SET."""
    about_tables = [each for each in earlier if is_about_table(each.text.sql)]
    others = [each.text.sql for each in earlier if not (is_replayed(each) or is_about_table(each.text.sql))]
    chosen = connected([each.text.sql for each in about_tables], [*new, *others])  # a SYSTEM may need its table
    left_out = set(about_tables).difference(about_tables[position] for position in chosen)
    return [each for each in earlier if each not in left_out]


def _scratch_cluster(options: Options, clusters: Sequence[str], macros: Sequence[str]) -> ThrowawayCluster:
    """Start one replica of each shard. Real servers have their own macros, so any value stands in for those."""
    values = options.macros
    if options.against:
        values = {name: "x" for name in macros if name not in (*_IN_EVERY_PATH, "replica", "shard", "cluster")}
    return ThrowawayCluster(
        DEFAULT_REPLICAS if options.clickhouse_config else 1,
        shards=options.shards or 1,
        config=options.clickhouse_config,
        clusters=clusters,
        macros=values,
        deployment=options.deployment,
    )


def _check_values(statements: Sequence[FileStatement], macros: Collection[str]) -> None:
    """Raise BadOptions that lists all variables without a value, and these macros."""
    variables: dict[str, str] = {}
    for statement in statements:
        for name in statement.unset:
            variables.setdefault(name, statement.location)
    lacking = [f"the variable {name} ({location})" for name, location in variables.items()]
    lacking += (f"the macro {{{name}}}" for name in macros)
    if lacking:
        options = [*(f"--var {name}=VALUE" for name in variables), *(f"--macro {name}=VALUE" for name in macros)]
        raise BadOptions(f"The files need a value for {', '.join(lacking)}. Add {' '.join(options)}")


def _joined(statements: Iterable[str]) -> str:
    """Return one script. Data such as CSV extends to the end of a script, so its INSERT comes last."""
    return "\n;\n".join(sorted(statements, key=lambda sql: len(split_script(f"{sql}\n;\nSELECT 1")) == 1))
