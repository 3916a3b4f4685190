"""Execute the steps of a remedy on a stage, and note what their result depends on."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from clickhouse_sim.inspector.diagnosis.diagnosis import Diagnosis
from clickhouse_sim.inspector.diagnosis.remedies.steps import Action, Step, Type
from clickhouse_sim.inspector.diagnosis.wording import mutation_label
from clickhouse_sim.inspector.model.entries import decode_part
from clickhouse_sim.inspector.sources.discovery import is_below
from clickhouse_sim.rehearsal.facts import Fact, Unknown
from clickhouse_sim.rehearsal.operations import operate
from clickhouse_sim.rehearsal.outcome import Outcome
from clickhouse_sim.rehearsal.stage import Stage
from clickhouse_sim.rehearsal.statements import Identifiers, NotRehearsed, PlaceholderLink
from clickhouse_sim.sql.session.context import CLICKHOUSE
from clickhouse_sim.sql.session.session import Session
from replica.api import commands
from replica.api.errors import MetadataMismatch
from replica.protocol.part_name import PartName
from replica.protocol.plurals import listed
from replica.storage.parts.file_names import DETACHED, MERGE_PREFIX

_DETACHED_OR_LOST = (
    "the snapshot does not show whether {} has detached the table or lost it. Without --sql, both cases are rehearsed"
)
_UNSIMULATED_REPAIRS = {
    "macro-mismatch": "it changes a server's macros, which are not loaded",
    "other-keeper": "it changes a server's Keeper, and only one is loaded",
    "detached-prefix": "it renames a directory in detached/, whose files are not loaded",
}
# Any other step may remove a replica's copy of some rows.
_KEEPING_ACTIONS = (Action.SQL, Action.START, Action.STOP, Action.REPAIR, Action.WAIT)
_KEEPING_COMMANDS = (
    commands.SwitchAction
    | commands.SyncReplica
    | commands.RestartReplica
    | commands.KillMutation
    | commands.AlterSettings
    | commands.DetachTable
    | commands.AttachTable
    | commands.CheckTable
)


class Intervention:
    """`facts` are what the steps rely on and the snapshot does not show. `doubts` rule out a cure.

    `row_doubts` also rule out that the steps are safe. `assumptions` explain why a failure is taken to persist. The
    definitions and types that `chsim check` has written are known to be right, because they come from the servers.
    """

    def __init__(self, stage: Stage) -> None:
        self.facts: list[Fact] = []
        self.assumptions: list[str] = []
        self.doubts: list[str] = []
        self.row_doubts: list[str] = []
        self.may_remove_copies = False
        self._stage = stage
        self._world, self._incident, self._failures = stage.world, stage.incident, stage.failures
        self._replicas = {replica.name: replica for replica in stage.incident.table.replicas}
        self._killed: set[str] = set()
        self._kept_alters: list[str] = []
        self._attached: set[str] = set()
        self._refusals: list[NotRehearsed] = []
        self._identifiers = Identifiers()
        self._sql_session = Session(CLICKHOUSE)
        self._sql_session.context = replace(self._sql_session.context, database=stage.incident.name[0])

    async def execute(self, step: Step) -> None:
        """Raises ClickHouseError and CoordinationError if the step fails, and NotRehearsed."""
        name, is_running = step.replica, step.replica in self._world.running
        fact = self._incident.false_fact
        # Cloning replaces the replica's own parts.
        clones = any(replica.is_lost for replica in self._replicas.values())
        if clones or step.action not in _KEEPING_ACTIONS or (fact and fact.kind is Unknown.PARTS_TO_FETCH):
            self._rely_on_files()
        match step.action:
            case Action.SET_ZNODE | Action.DELETE_ZNODE if not is_below(step.target, self._incident.table.path):
                raise NotRehearsed("it changes a znode outside the table")
            case Action.SQL if step.type is Type.CREATE_DATABASE:
                pass  # every server of the stage has it
            case _ if step.type in (Type.CREATE_TABLE, Type.CREATE_BY_HAND) and not step.written:
                if step.table != self._incident.name:
                    raise NotRehearsed(f"it creates another table than {'.'.join(self._incident.name)}")
                await self._create_table(name)
            case Action.SQL if step.type is Type.RESTORE_TYPE:
                self._restore_type()
            case Action.REPAIR if step.target in _UNSIMULATED_REPAIRS:
                raise NotRehearsed(_UNSIMULATED_REPAIRS[step.target])
            case Action.SQL:
                await self._run_sql(name, step.value)
            case Action.START if name not in self._world.images:
                raise NotRehearsed(f"{name} is not a replica of this table")
            case Action.START if not is_running:
                if not (self._replicas[name].is_running or self._replicas[name].on_disk is not None):
                    self.facts += [Fact(Unknown.TABLE_AT_START, name), Fact(Unknown.STORED_PARTS, name)]
                self._restarted(name)
                await self._operate(step)
                await self._stage.wait_for_tables()
            case Action.STOP if is_running:
                await self._operate(step)
                if holder := self._stage.lock_holders.pop(self._replicas[name].session, None):
                    await holder.close()
            case Action.SET_ZNODE if step.type is Type.REGISTER_PART:
                # Old ClickHouse needs children of the znode, and may use the month syntax. The model takes neither.
                await self._operate(replace(step, text=str(decode_part(step.text.partition("/")[0]))))
            case Action.REPAIR:
                self._failures.lift(lambda each: each.replica == name and each.kind == step.target)
            case Action.WAIT:
                await self._stage.settle()
            case _:
                await self._operate(step)

    async def _operate(self, step: Step) -> None:
        await operate(self._stage, self._stage.session, step, self._stage.folder)

    async def _create_table(self, replica: str) -> None:
        if replica not in self._world.running:
            raise NotRehearsed(f"{replica} is not running")
        if self._is_assumed_detached(replica):
            raise NotRehearsed(_DETACHED_OR_LOST.format(replica))
        self._rely_on_files()
        definition = replace(self._incident.definition(replica), metadata_version=0)
        await self._stage.client("operator").execute(replica, definition)

    async def _run_sql(self, replica: str, sql: str) -> None:
        if replica not in self._world.running:
            raise NotRehearsed(f"{replica} is not running")
        client = self._stage.client("operator")
        link = PlaceholderLink(
            self._stage, client, replica, self._identifiers, self._incident, self._before, self._refusals
        )
        await link.rehearse(sql, self._sql_session)

    def _before(self, replica: str, command: commands.Command) -> None:
        if not isinstance(command, _KEEPING_COMMANDS):
            self._rely_on_files()
        match command:
            case commands.RestartReplica() | commands.DetachTable() | commands.DropTable():
                self._restarted(replica)
            case commands.CreateTable() if self._is_assumed_detached(replica):
                raise NotRehearsed(_DETACHED_OR_LOST.format(replica))
            case commands.CreateTable() if not self._holds(Fact(Unknown.DEFINITION, replica)):
                raise MetadataMismatch("The definition differs from that in ZooKeeper")
            case commands.AttachTable(as_replicated=bool()):
                raise NotRehearsed("a rehearsal cannot change the table's engine")
            case commands.AttachTable() if self._is_assumed_detached(replica):
                self.facts.append(Fact(Unknown.DETACHED_TABLE, replica))
            case commands.AttachPartition():
                self._prepare_attach(replica, command)
                self._check_mutations(replica, command)
                self._check_identical(command)
            case commands.KillMutation(mutation_id=killed):
                self._kill(killed)
            case commands.SwitchAction(action=commands.Action.REPLICATED_SENDS, stop=False):
                if self._failures.lift(lambda each: each.kind == "source-unreachable"):
                    self.doubts.append("The snapshot does not show whether stopped sends cause the failed fetches.")

    def _is_assumed_detached(self, replica: str) -> bool:
        """Return whether the table is detached in this run only because the server does not list such tables."""
        report, attached = self._replicas[replica].report, Fact(Unknown.DETACHED_TABLE, replica)
        if not report or "detached_tables" in report.rows:
            return False
        return replica not in self._incident.without_table and attached not in self.facts

    def _rely_on_files(self) -> None:
        """Damage appears only now, because an earlier restart would find it in the model but not in ClickHouse."""
        fact = self._incident.false_fact
        if not self.may_remove_copies and fact and fact.kind in (Unknown.PARTS_TO_FETCH, Unknown.REMAINING_PARTS):
            for copy in sorted(self._incident.damaged_copies):
                self._stage.damage(*copy)
        self.may_remove_copies = True

    def _unread_files(self) -> Iterator[Fact]:
        """Yield the only copies that were fetched and, if copies may have been removed, those that had others."""
        incident = self._incident
        held = {name: {row for part in parts for row in part} for name, parts in self._stage.active_rows().items()}
        for name, replica in self._replicas.items():
            elsewhere = set().union(*(rows for other, rows in held.items() if other != name))
            own = {part: rows for (holder, part), rows in incident.unverified.items() if holder == name}
            if fetched := [part for part, rows in own.items() if not rows.isdisjoint(elsewhere)]:
                yield incident.files_fact(Unknown.PARTS_TO_FETCH, replica, fetched)
            shared = [part for part, rows in own.items() if len(rows) < len(incident.blocks.rows(part))]
            if shared and self.may_remove_copies:
                yield incident.files_fact(Unknown.REMAINING_PARTS, replica, shared)

    def review(self, outcome: Outcome, model: Diagnosis) -> None:
        """Add the facts, assumptions and doubts that only the final state shows.

        A run that is not cured gets assumptions, which name the obstacles that the steps left in force. A cured run
        gets doubts where such an obstacle could stall the real table again.
        """
        for mutation in dict.fromkeys(self._kept_alters):
            self._doubt_rows(f"Killing mutation {mutation} keeps its ALTER, which may still be unable to run.")
        if not self._incident.false_fact:
            self.facts += self._unread_files()
        if outcome.is_cured:
            self._doubt_stopped_log_copying()
            self._doubt_failing_merges()
        else:
            self._assume_remaining_obstacles()
        self._doubt_placeholder_rows(outcome, model)

    def _remaining_stops(self) -> dict[str, list[commands.Action]]:
        """Return the incident's stopped actions that are still stopped, for each replica that has the table."""
        stops = self._incident.stops
        return {
            name: [action for replica, action in stops if replica == name and state.blockers.is_stopped(action)]
            for name, state in self._stage.states().items()
        }

    def _assume_remaining_obstacles(self) -> None:
        """Name the failures and stops that the steps have not ended."""
        failures = sorted({(failure.kind, failure.replica) for failure in self._failures.in_force})
        self.assumptions += (f"The steps do not remove the cause of {kind} on {name}." for kind, name in failures)
        for name, actions in self._remaining_stops().items():
            self.assumptions += sorted(f"SYSTEM STOP {action} is still in force on {name}." for action in actions)

    def _doubt_stopped_log_copying(self) -> None:
        """Doubt a cure in which a replica has the rest of the log only because loading the table copied it."""
        for name, actions in self._remaining_stops().items():
            if commands.Action.PULLING_REPLICATION_LOG in actions and self._replicas[name].uncopied:
                self.doubts.append(f"{name} would not copy the rest of the log.")

    def _doubt_failing_merges(self) -> None:
        """Doubt a cure that removes a failing merge, but leaves its rows in separate parts."""
        merges = [failure for failure in self._failures.in_force if failure.work == (MERGE_PREFIX,)]
        if not merges:
            return
        parts = self._stage.active_rows()
        for merge in merges:
            rows = merge.rows or frozenset()
            if merge.replica in parts and not any(rows.issubset(part) for part in parts[merge.replica]):
                self.doubts.append(f"The merge that fails on {merge.replica} may be assigned again.")

    def _doubt_placeholder_rows(self, outcome: Outcome, model: Diagnosis) -> None:
        """Note where the real rows may fare worse than the placeholders did."""
        lost = [name for name, replica in self._replicas.items() if replica.is_lost]
        if lost and self._incident.stored - self._incident.expected:
            self.row_doubts.append(f"Cloning detaches the parts that only {listed(lost)} has, dropped or not.")
        if outcome.added:
            self._doubt_rows("The added rows may already be in the table under other block numbers, or deleted.")
        pending = self._pending_mutations()
        if pending and not any(table.mutations for table in model.tables):
            self._doubt_rows(f"Mutation {pending[0]} is discarded, and may not have finished.")

    def untried_mutations(self) -> list[str]:
        """Return the assumption about the pending mutations, if any. Their expressions do not run on placeholders."""
        pending = self._pending_mutations()
        return [f"The real rows cause no new error in the pending mutations: {listed(pending)}."] if pending else []

    def _pending_mutations(self) -> list[str]:
        progresses = self._incident.waits.mutations.values()
        return sorted({mutation.id for progress in progresses for mutation in progress.unfinished} - self._killed)

    def _doubt_rows(self, doubt: str) -> None:
        self.doubts.append(doubt)
        self.row_doubts.append(doubt)

    def _holds(self, fact: Fact) -> bool:
        """Note that the steps rely on the fact, and return whether it is true in this run."""
        self.facts.append(fact)
        return fact != self._incident.false_fact

    def _restarted(self, replica: str) -> None:
        for each in self._failures.lift(lambda each: each.may_end_with_restart_of(replica)):
            self.doubts.append(f"The snapshot does not show whether a restart of {replica} ends {each.kind}.")

    def _kill(self, mutation: str) -> None:
        self._killed.add(mutation)
        is_alter = any(
            each.id == mutation and each.entry.alter_version >= 0 for each in self._incident.table.mutations
        )
        ended = self._failures.lift(lambda each: mutation in each.mutations)
        if not ended:
            self.row_doubts.append(
                f"Mutation {mutation} is not known to fail, and some rows may keep their old state."
            )
        for each in ended:
            if is_alter:
                self._kept_alters.append(mutation)
            elif len(each.mutations) > 1:
                self._doubt_rows(f"The snapshot does not show which of {', '.join(each.mutations)} fails.")

    def _restore_type(self) -> None:
        """The remedy names the type that the parts have, so nothing is left to convert."""
        self._kept_alters.clear()
        self._failures.lift(lambda failure: failure.kind == "mutation-killed")

    def _prepare_attach(self, replica: str, command: commands.AttachPartition) -> None:
        if part := PartName.try_parse(command.part):
            is_there = self._world.images[replica].exists(f"{self._stage.folder}/{DETACHED}/{part}")
            if not is_there and self._holds(Fact(Unknown.PART_TO_ATTACH, replica, command.part)):
                self._stage.write_part(replica, f"{DETACHED}/{part}", part)
        elif not ((server := self._replicas[replica].server) and server.detached is not None):
            self.facts.append(Fact(Unknown.OLD_DETACHED_PARTS, replica, command.partition_id))

    def _check_identical(self, command: commands.AttachPartition) -> None:
        """Real parts with equal content have different placeholders, so the model does not deduplicate them."""
        self._attached.add(command.part or command.partition_id)
        for pair in self._incident.table.identical_parts():
            if all(self._attached & {"", part.partition_id, str(part)} for part in pair):
                self._doubt_rows(
                    f"Parts {pair[0]} and {pair[1]} are identical, so ATTACH can deduplicate one of them."
                )
                return

    def _check_mutations(self, replica: str, command: commands.AttachPartition) -> None:
        """Doubt an ATTACH of unmutated parts. They get new block numbers, so earlier mutations count them as done."""
        names = self._world.images[replica].names(f"{self._stage.folder}/{DETACHED}")
        for part in filter(None, map(PartName.try_parse, [command.part] if command.part else names)):
            if command.partition_id not in ("", part.partition_id):
                continue
            for mutation in self._incident.table.mutations:
                is_pending = part.data_version < mutation.entry.block_numbers.get(part.partition_id, 0)
                if is_pending and mutation.id not in self._killed:
                    self._doubt_rows(f"The attached rows skip mutation {mutation_label(mutation)}.")
