"""Rehearse an intervention on one Replicated database, with its log and its table definitions."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, fields, replace
from itertools import pairwise
from urllib.parse import unquote

from clickhouse_sim.access.redaction import HIDDEN
from clickhouse_sim.inspector.diagnosis.databases.database_remedies import not_recovered
from clickhouse_sim.inspector.diagnosis.diagnosis import Diagnosis
from clickhouse_sim.inspector.diagnosis.findings import Finding, Severity
from clickhouse_sim.inspector.diagnosis.remedies.steps import Action, Step, Type
from clickhouse_sim.inspector.model.database_servers import DatabaseServer, have_parts, may_have_rows
from clickhouse_sim.inspector.model.ddl import Database, DatabaseReplica
from clickhouse_sim.inspector.sources.snapshot import Node, Row, name_of
from clickhouse_sim.inspector.syntax import leading_name, storage_clauses, terms, words
from clickhouse_sim.rehearsal.database_stage import DatabaseStage, Machine
from clickhouse_sim.rehearsal.facts import Unknown
from clickhouse_sim.rehearsal.rehearsal import (
    CANNOT_SIMULATE,
    NO_REMEDY,
    Operator,
    Rehearsal,
    Report,
    Verdict,
    worst_of,
)
from clickhouse_sim.rehearsal.safety import Safety, objections, statements_of
from clickhouse_sim.simulation.world.loop import run
from clickhouse_sim.simulation.world.tape import Tape
from coordinator.api import CoordinationError
from replica.api import commands
from replica.api.errors import ClickHouseError
from replica.cluster.database.definition import DatabaseSettings, database_znodes
from replica.protocol.plurals import listed

ASSUMPTIONS = (
    "The queues of the tables work and their parts are intact; `chsim check` reports on them.",
    "The macros {shard} and {replica} of each server are its names in the database.",
)

_NEEDS_ROWS = {"TRUNCATE", "DELETE", "UPDATE", "PARTITION", "MATERIALIZE", "CLEAR", "TTL", "CREATE"}
_SETTINGS = {setting.name for setting in fields(DatabaseSettings)}


@dataclass(frozen=True, slots=True)
class LostRows:
    replica: str
    table: str
    note: str


@dataclass(slots=True)
class DatabaseRun:
    """The field names are those of the output. `doubts` rule out a cure."""

    seed: int
    problems: list[str] = field(default_factory=list)
    lost: list[LostRows] = field(default_factory=list)
    failed_step: str = ""
    doubts: list[str] = field(default_factory=list)

    @property
    def verdict(self) -> Verdict:
        if self.lost:
            return Verdict.HARMFUL
        if self.doubts:
            return Verdict.NONE
        return Verdict.NOT_CURED if self.problems or self.failed_step else Verdict.CURED


DatabaseReport = Report[DatabaseRun]


def stalls(diagnosis: Diagnosis, database: Database) -> list[Finding]:
    found = (problem.finding() for problem in diagnosis.ddl_problems if problem.path == database.path)
    return [finding for finding in found if finding and finding.severity in (Severity.ERROR, Severity.UNKNOWN)]


class DatabaseRehearsal(Rehearsal[DatabaseReport]):
    """One database of a diagnosis whose snapshot has every detail. Steps name a replica by its `host`."""

    def __init__(self, diagnosis: Diagnosis, database: Database) -> None:
        self.database = database
        self.findings = stalls(diagnosis, database)
        self._snapshot = snapshot = diagnosis.snapshot
        self._rule = diagnosis.rule
        self._name = database.name or name_of(database.path)
        self._symptoms = _symptoms(diagnosis, database)
        missing = (
            found for rebuild in diagnosis.rebuilds for found in rebuild.databases if found.database is database
        )
        self._emptied = [found.replica for found in missing if found.replica]
        self._metadata = snapshot.node(path := f"{database.path}/metadata") or Node(gap="it does not exist")
        self._stored = {unquote(name): snapshot.nodes[f"{path}/{name}"].text for name in self._metadata.children}

    def proposed_steps(self) -> list[Step]:
        """Return each remedy once. The findings of several replicas can have the same one."""
        remedies = dict.fromkeys(finding.steps for finding in self.findings)
        return [step for steps in remedies for step in steps]

    def _new_report(self, steps: Sequence[Step], seeds: int) -> DatabaseReport:
        return Report(self._name, self.database.path, list(steps), seeds)

    def _why_not_simulated(self, error: Exception) -> str:
        if HIDDEN in str(error):
            return f"The database cannot be simulated: a definition needs a string that snapshots hide ({error})"
        return f"The database cannot be simulated: {error}"

    def _safety(self, report: DatabaseReport, by_runs: Safety) -> Safety:
        """Require safe runs for all steps, because any step that lets a replica continue may start a recovery."""
        if not by_runs.is_safe:
            return by_runs
        refusals = objections(self._rule.review(list(map(self._typed, report.steps)), self.database.path))
        return Safety(None, refusals) if refusals else Safety(True)

    def _typed(self, step: Step) -> Step:
        """Give an operator's statement its type. The tables of the runs are empty, so few can be judged."""
        if step.type is not Type.STATEMENT:
            return step
        if same := next((other for other in self.proposed_steps() if other.value == step.value), None):
            return replace(same, replica=step.replica)
        match statements_of(step, self._name):
            case [commands.SyncDatabaseReplica() | commands.SyncReplica()]:
                return replace(step, type=Type.SYNC_DATABASE)
            case [commands.DropDatabaseReplica()]:
                return replace(step, type=Type.DROP_DATABASE_REPLICA)
        return step

    def _unloadable(self) -> Iterator[str]:
        if not self.findings:
            yield "The database is not stalled, so there is nothing to cure. For a recent stall, lower --stuck-after."
        elif not self.database.replicas:
            yield "The database has no znodes to load. Its tables can be rehearsed, each by its name."
        elif self.database.gaps or self._metadata.gap or not all(self._stored.values()):
            yield f"Some znodes are missing or unreadable: {listed(self.database.gaps or ['metadata'], 2)}."
        elif unread := [
            replica.host
            for replica in self.database.all_replicas
            if replica.is_running
            and not (replica.server and replica.server.is_complete)
            and replica not in self._emptied
        ]:
            yield (
                f"The snapshot does not have the database's tables and settings on {listed(unread)}. Read each "
                "running server with --clickhouse; it must list the database in system.database_replicas."
            )

    def _compare(self, report: DatabaseReport, confirmed: Collection[str]) -> Safety:
        machines = list(map(self._machine, self.database.all_replicas))

        def runs(steps: Sequence[Step]) -> Iterator[DatabaseRun]:
            for seed in range(1, report.seeds + 1):
                yield run(self._run(machines, steps, seed, tape := Tape(seed)), tape)

        report.without = without = max(runs(()), key=lambda found: len(found.doubts))
        report.is_reproduced = not without.doubts
        if without.doubts or not report.steps:
            report.reasons = without.doubts or [NO_REMEDY]
            return Safety(None, report.reasons)

        report.with_steps = worst = worst_of(runs(report.steps))
        report.verdict, report.reasons = worst.verdict, list(worst.doubts)
        if worst.verdict is Verdict.CURED:
            self._require_stored_databases(report, machines, confirmed)
        if worst.lost:
            return Safety(False, ["The steps lose rows."])
        if worst.doubts or worst.failed_step:
            return Safety(None, report.reasons or ["A step fails, so the others were not rehearsed."])
        return Safety(True)

    def _require_stored_databases(
        self, report: DatabaseReport, machines: list[Machine], confirmed: Collection[str]
    ) -> None:
        """Make a cure inconclusive if it starts a server whose disk is not known to have the database."""
        for machine in machines:
            host, fact = machine.replica.host, Unknown.TABLE_AT_START
            is_confirmed = not {fact, *(f"{fact}:{name}" for name in machine.replica.names)}.isdisjoint(confirmed)
            if Step(Type.START_SERVER, host) in report.steps and not (is_confirmed or _on_disk(machine)):
                report.verdict = Verdict.INCONCLUSIVE
                report.reasons.append(
                    f"It is no cure unless {host} is stopped, and its disk still has the database. If so, repeat the "
                    f"rehearsal with --confirm {fact}."
                )

    def _machine(self, replica: DatabaseReplica) -> Machine:
        """Return the simulated server of a replica, with the tables that it has or is taken to have."""
        server, (shard, _, name) = replica.server, replica.name.partition("|")
        # A stopped server's settings are unknown, so its cure must not rely on automatic recovery.
        settings = server.settings if server else {"max_retries_before_automatic_recovery": "0"}
        definition = commands.CreateReplicatedDatabase(
            server.database if server else self._name,
            zookeeper_path=self.database.path,
            shard_name=shard,
            replica_name=name,
            settings={key: value for key, value in settings.items() if key in _SETTINGS},
        )
        database_znodes(definition, {})  # these two raise for what would keep the server from starting
        DatabaseSettings.from_text(definition.settings)
        if server:
            tables = {row["name"]: _metadata_text(row) for row in server.rows("tables")}
            return Machine(replica, definition, tables, [name for name in server.only_copies(()) if name in tables])
        if replica in self._emptied:
            return Machine(replica, definition, self._stored, has_lost_volume=True)
        return self._stopped_machine(replica, definition)

    def _stopped_machine(self, replica: DatabaseReplica, definition: commands.CreateReplicatedDatabase) -> Machine:
        """Infer the tables of a server that was not read, and check them against its disk if that was read.

        An up-to-date replica has the stored definitions. Any other one is known only if the log is complete.
        """
        machine = Machine(replica, definition, self._stored, is_known=replica.log_ptr == self.database.max_log_ptr)
        if not machine.is_known and any(task.number == 1 for task in self.database.tasks):

            async def replay(tape: Tape) -> dict[str, str]:
                return await DatabaseStage(self._snapshot, self.database, [machine], tape).replay(machine)

            with suppress(*CANNOT_SIMULATE):
                machine.tables, machine.is_known = run(replay(tape := Tape(1)), tape), True
        if on_disk := _on_disk(machine):
            stored = machine.tables.items()
            expected = {name for name, text in stored if text.startswith("ATTACH TABLE") and "MergeTree" in text}
            machine.is_known &= expected <= on_disk.keys() <= machine.tables.keys()
            machine.with_rows = [name for name, parts in on_disk.items() if parts and machine.is_known]
        return machine

    async def _run(self, machines: list[Machine], steps: Sequence[Step], seed: int, tape: Tape) -> DatabaseRun:
        """Load the database, execute the steps and inspect the result. Without steps, it should show the stall."""
        operator = Operator(tape, step_errors=(ClickHouseError, CoordinationError))
        stage = DatabaseStage(self._snapshot, self.database, machines, tape)
        await stage.load()
        await operator.execute(steps, stage.execute)
        # The list is shared, so that a later bug of the model still rules out a cure.
        result = DatabaseRun(seed, failed_step=operator.failed_step, doubts=operator.obstacles)

        model = await stage.diagnose()
        database = next((other for other in model.databases if other.path == self.database.path), Database(""))
        findings = (finding for finding in model.findings() if finding.severity is not Severity.INFO)
        result.problems = sorted({f"{finding.kind} on {finding.replica or 'the cluster'}" for finding in findings})
        if not steps:
            if difference := self._difference(_symptoms(model, database)):
                result.doubts.append(difference)
            return result

        members = {replica.host for replica in database.all_replicas}
        result.problems += (f"no replica on {name}" for name in stage.world.running if name not in members)
        result.lost = list(self._lost(stage, members, _has_statements(steps)))
        for machine in machines:
            if machine.name in stage.world.running:
                result.doubts += self._doubts(machine, steps)
            elif machine.name not in members and not (machine.is_known and _on_disk(machine)):
                result.doubts.append(f"The snapshot does not show which rows only {machine.replica.host} has.")
        return result

    def _difference(self, simulated: set[str]) -> str:
        """Return how the symptoms of a run without steps differ from the real ones; "" if they do not."""
        if missing := sorted(self._symptoms - simulated):
            return (
                f"The model cannot reproduce {listed(missing)}: it ends by itself, or the snapshot lacks its cause."
            )
        if added := sorted(simulated - self._symptoms):
            return f"Only the model has {listed(added)}."
        return ""

    def _lost(self, stage: DatabaseStage, members: set[str], has_statements: bool) -> Iterator[LostRows]:
        """Yield the tables whose rows have left the database on a server, and that no peer has a copy of."""
        places = {name: stage.places(machine) for name, machine in stage.machines.items()}
        stored = _uuids(" ".join(self._stored.values()))
        for name, machine in stage.machines.items():
            for table in machine.with_rows:
                place = places[name].get(table)
                is_dropped_by_log = not has_statements and stored.isdisjoint(_uuids(machine.tables[table]))
                is_in_place = name in members and place == machine.definition.database
                if is_dropped_by_log or is_in_place or _is_copied(stage, places, machine, table):
                    continue
                if not place:
                    note = "deleted"
                elif name in members:
                    note = f"moved to {place}"
                else:
                    note = "on a server that is no longer a replica"
                yield LostRows(machine.replica.host, table, note)

    def _doubts(self, machine: Machine, steps: Sequence[Step]) -> Iterator[str]:
        """Yield what the outcome on a running server depends on, and the model does not have.

        The model's tables are empty. So if a stalled replica has yet to execute `ALTER TABLE t DELETE WHERE x = 1`,
        a run cannot show what executing or skipping that entry does to the real rows.
        """
        replica, server = machine.replica, machine.replica.server
        stall_kinds = {finding.kind for finding in self.findings if finding.replica == replica.name}
        is_affected = bool(stall_kinds) or _has_statements(steps)
        if server and is_affected and (untracked := _untracked_tables(server)):
            yield f"Only rows in attached MergeTree tables are tracked, not {listed(untracked)} on {replica.host}."
        if not stall_kinds or machine.has_lost_volume:
            return
        if not machine.is_known or (not server and "database-replica-lost" in stall_kinds):
            yield (
                f"The snapshot does not have the tables and settings of {replica.host}, so it cannot show whether a "
                "recovery is refused or sets rows aside."
            )
        yield from self._doubts_about_entries(replica)
        if self._may_skip_alter(machine, stall_kinds):
            yield f"No replica in the shard of {replica.host} is up to date, so a recovery may skip an ALTER for all."

    def _doubts_about_entries(self, replica: DatabaseReplica) -> Iterator[str]:
        """Yield a doubt for each pending entry whose real effect on the replica is unknown."""
        unrecovered = not_recovered(self.database, replica)
        for task in self.database.pending(replica):
            if task in unrecovered and (_NEEDS_ROWS.intersection(words(task.query)) or "MODIFY COLUMN" in task.query):
                yield f"What it means to execute or skip {task.name} on {replica.host} depends on the real rows."
            elif task in unrecovered and HIDDEN in task.query:
                yield f"The snapshot hides the strings in {task.name}."
            elif not replica.server and task.query.startswith("ATTACH"):
                yield f"The snapshot does not show whether {replica.host} has the detached table of {task.name}."

    def _may_skip_alter(self, machine: Machine, stall_kinds: set[str]) -> bool:
        """Return whether a recovery may skip an entry that no replica of the shard has executed."""
        database, replica = self.database, machine.replica
        if not replica.server:
            return False
        has_gap = stall_kinds.isdisjoint({"database-replica-inactive", "database-entry-failing"})
        if not (has_gap or not_recovered(database, replica)):
            return False
        shard = [peer for peer in database.replicas if peer.name.startswith(f"{machine.definition.shard_name}|")]
        return not any(peer.log_ptr == database.max_log_ptr for peer in shard)


def _has_statements(steps: Sequence[Step]) -> bool:
    return any(step.action is Action.SQL for step in steps)


def _untracked_tables(server: DatabaseServer) -> list[str]:
    """Return the tables that may have rows, but get no marker file in the model."""
    names = [row["name"] for row in server.rows("tables") if may_have_rows(row) and "MergeTree" not in row["engine"]]
    return names + [row["table"] for row in server.rows("detached_tables")]


def _uuids(metadata: str) -> set[str]:
    return {value for keyword, value in pairwise(words(metadata)) if keyword == "UUID" and value.startswith("'")}


def _is_copied(stage: DatabaseStage, places: dict[str, dict[str, str]], machine: Machine, table: str) -> bool:
    """Return whether the servers of the shard that have kept the table also have this server's rows of it.

    `places` has the result of `DatabaseStage.places` for each server. A table may be renamed, so its UUID decides.
    """
    uuids = _uuids(machine.tables[table])
    keepers = []  # each server with its name for the table
    for peer in stage.machines.values():
        if not peer.replica.server or peer.definition.shard_name != machine.definition.shard_name:
            continue
        for name, database in places[peer.name].items():
            if database == peer.definition.database and _uuids(peer.tables[name]) == uuids:
                keepers.append((peer.replica.server, name))
    if server := machine.replica.server:
        return table not in server.only_copies(keeper for keeper, _ in keepers)
    copies = filter(None, (keeper.writable.get(name) for keeper, name in keepers))
    return have_parts(copies, _on_disk(machine)[table])


def _metadata_text(table: Row) -> str:
    """Convert a row of system.tables. It shows the columns of an Alias, which its definition must not have."""
    query = str(table["create_table_query"]).replace(" ENGINE = Shared", " ENGINE = Replicated")  # as in the cloud
    dot = next((position for position, term in enumerate(terms(query)) if term.text == "."), None)
    if not (dot and query.startswith("CREATE ")):
        return query
    start = terms(query)[dot - 1].start
    rest = leading_name(query[start:])[1]
    if rest.startswith("UUID "):
        rest = rest[terms(rest)[1].end :].lstrip()
    if table["engine"] == "Alias":
        rest = f"ENGINE = {storage_clauses(query)['ENGINE =']}"
    return f"ATTACH {query[len('CREATE ') : start]}_ UUID '{table['uuid']}' {rest}"


def _on_disk(machine: Machine) -> dict[str, list[str]]:
    """Return the parts of each table on a stopped member of the local cluster."""
    rows = machine.replica.member.on_disk if machine.replica.member else []
    return {row["table"]: row["parts"] for row in rows if row["database"] == machine.definition.database}


def _symptoms(diagnosis: Diagnosis, database: Database) -> set[str]:
    """Describe each stall. A failure counts as the same only with the same error, at the same place in the log."""
    details = {
        replica.name: f" (code {replica.server.error_code} after entry {replica.log_ptr})"
        for replica in database.replicas
        if replica.server and replica.server.error
    }
    return {
        f"{stall.kind} on {stall.replica}{details.get(stall.replica, '')}" for stall in stalls(diagnosis, database)
    }
