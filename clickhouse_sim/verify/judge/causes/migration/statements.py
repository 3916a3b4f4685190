"""A migration as its run without faults shows it, and the pieces of SQL that its remedies share."""

from __future__ import annotations

from collections.abc import Iterator, Set
from contextlib import suppress
from dataclasses import dataclass
from functools import cached_property

from clickhouse_sim.access.redaction import redacted
from clickhouse_sim.verify.history.observation import Observation
from clickhouse_sim.verify.history.statements import Statement
from clickhouse_sim.verify.history.tables import Definition
from clickhouse_sim.verify.judge.tables.live_tables import live_tables, upstream
from clickhouse_sim.verify.options import Options
from clickhouse_sim.verify.options.script import Runner, Script
from replica.api.errors import ClickHouseError
from replica.definition.metadata.releases import Version, is_before
from replica.definition.sql_engine.syntax import Node, parse, to_sql, walk
from replica.protocol.quoting import backquote_if_needed

_LONGEST_QUERY = 160  # characters; an annotation has no room for more


@dataclass(frozen=True, slots=True)
class Step:
    """A change to `statement`, without which the `tables` can end with wrong rows.

    `text` has whole sentences, and each piece of SQL in it ends with a semicolon. `replaced` are the statements that
    it removes or spells out, so that no other step is needed for them.
    """

    statement: Statement
    tables: Set[str]
    text: str
    replaced: Set[Statement] = frozenset()
    needs_pause: bool = False
    needs_restart: bool = False  # it is wrong to resume at a failed statement


def changes_rows(statement: Statement, table: str) -> bool:
    """Return True if a SELECT from the table can fail afterwards, or lack rows or values that it had before."""
    changes_columns = not statement.facts.actions.isdisjoint(("DROP_COLUMN", "RENAME_COLUMN"))
    if statement.names(table) and (changes_columns or statement.is_swap):
        return True
    return statement.empties(table) or statement.mutates(table)


class AppliedMigration:
    """The statements that succeeded, in their order. Names of tables include their database."""

    def __init__(self, clean: Observation, files: Script, options: Options) -> None:
        self.clean = clean
        self.runner = files.runner
        self._steps = files.steps
        self._cluster = files.cluster
        self.statements = [sent for sent in clean.history.statements if not (sent.error or sent.is_of_other_client)]
        self._options = options

    @cached_property
    def live(self) -> set[str]:
        """The tables into which other clients insert."""
        return set(map(self.clean.tables.shown, live_tables(self._options, self.clean)))

    def tree(self, statement: Statement) -> Node:
        """Return an empty tree for the few statements that have none."""
        with suppress(ClickHouseError):
            return parse(statement.sql)
        return {}

    def columns(self, definition: Definition) -> list[str]:
        return [node["name"] for node in walk(parse(definition.sql)) if node["type"] == "ColumnDeclaration"]

    def before(self, statement: Statement) -> list[Statement]:
        return [sent for sent in self.statements if sent.number < statement.number]

    def unit(self, statement: Statement) -> int:
        """Return a number for the statements that are repeated together: those of its file, or of its changeset."""
        step = self._steps[statement.step]
        return step.section_start if self.runner is Runner.LIQUIBASE else step.file_start

    def repeated_before(self, statement: Statement) -> list[Statement]:
        return [sent for sent in self.before(statement) if self.unit(sent) == self.unit(statement)]

    def subject(self, statement: Statement) -> str:
        """Return the table or view that a CREATE, ALTER or DROP names."""
        tree = self.tree(statement)
        database = tree.get("database") or (statement.scope.database if statement.scope else "default")
        return f"{database}.{tree.get('table', '')}"

    def written_by(self, statement: Statement) -> set[str]:
        """Return the tables to which an INSERT or a CREATE sends rows, also through views."""
        if "Create" in statement.facts.actions:
            return {self.subject(statement)}
        return self.clean.tables_written(statement.attempts)

    def is_live(self, table: str) -> bool:
        """Return True if the rows of other clients reach the table, before the migration or after it."""
        states = (self.clean.history.initial, self.clean.tables.definitions)
        return any(self.live.intersection(upstream(table, state)) for state in states)

    def keeps_copies(self, table: str) -> bool:
        """Return False if a row that arrives twice changes nothing, as in a ReplacingMergeTree."""
        contents = self.clean.tables.contents.get(table)
        return not (contents and contents.unmerged) or bool(contents.roles.totals or contents.roles.sign)

    def name(self, table: str) -> str:
        """Return a name for SQL. It omits the runner's database, which can have another name in production."""
        database, _, name = table.partition(".")
        if {sent.scope.database for sent in self.statements if sent.scope} == {database}:
            return backquote_if_needed(name)
        return f"{backquote_if_needed(database)}.{backquote_if_needed(name)}"

    @property
    def cluster(self) -> str:
        own = next(filter(None, (self.tree(sent).get("cluster") for sent in self.statements)), self._cluster)
        return self.clean.cluster_in_sql(own)

    @property
    def on_all_servers(self) -> str:
        """The clause for SYSTEM and KILL, with a leading space."""
        return f" ON CLUSTER {self.cluster}" if self.cluster else ""

    @property
    def on_cluster(self) -> str:
        """The clause for DDL, which a Replicated database does not need."""
        is_logged = any(sent.is_logged_ddl for sent in self.statements)
        return "" if is_logged or self.clean.topology.configured.has_replicated_default else self.on_all_servers

    def query(self, statement: Statement) -> str:
        """Return the statement's SELECT, or a placeholder for a long one."""
        text = redacted(to_sql(self.tree(statement)["select"]))
        return text if len(text) <= _LONGEST_QUERY else "SELECT …"

    def sync(self, table: str) -> str:
        """Return the statement after which every server has all rows of the table, or nothing if it always has."""
        contents = self.clean.tables.contents.get(table)
        if not self.clean.has_replicas or (contents and "" in contents.copies):
            return ""
        mode = " LIGHTWEIGHT" if self.clean.is_cloud else ""
        return f"SYSTEM SYNC REPLICA{self.on_all_servers} {self.name(table)}{mode};"

    def missing_syncs(self, copy: Statement) -> Iterator[str]:
        """Yield a `sync` for each table with earlier rows that the copy reads without one."""
        syncs = [sent for sent in self.before(copy) if "SYNC_REPLICA" in sent.facts.actions]
        for table in sorted(copy.reads & self.clean.history.origins(copy.number - 1).keys()):
            is_synced = any(sent.names(table) and sent.facts.is_on_cluster for sent in syncs)
            if not (is_synced or (self.clean.is_cloud and copy.is_sequential)) and (sync := self.sync(table)):
                yield sync

    def by_release(self, change: Version, since: str, before: str) -> str:
        """Return the words for the stated release. Without one, return both, since a release lacks later settings."""
        if stated := self._options.clickhouse_version:
            return before if is_before(stated, change) else since
        release = ".".join(map(str, change))
        return f"{since} since ClickHouse {release}, or else {before}, and state yours with --clickhouse-version"
