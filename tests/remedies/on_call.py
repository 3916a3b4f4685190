"""An operator who decides which alternative of a remedy applies, from queries and from the named outside facts."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from itertools import chain

from clickhouse_sim.inspector.diagnosis.findings import Finding
from clickhouse_sim.inspector.diagnosis.remedies.advice import Alternative
from clickhouse_sim.inspector.diagnosis.remedies.steps import Step, Type
from replica.api.errors import ClickHouseError
from tests.remedies.deployment import Keys, server_of
from tests.remedies.facts import Facts

# These ask for a decision. The operator agrees, and the judge then checks that no other row is lost.
_CONSENT = ("If the lost rows were", "If its rows can be given up", "If inserts into", "If those rows may be stored")
_UNSHARED = ("table-not-replicated", "replicas-on-different-paths", "replicas-on-different-keepers")


class Operator:
    """`sql` runs a query on a server, and returns its rows in Values format."""

    def __init__(self, sql: Callable[[str, str], Awaitable[str]], facts: Facts) -> None:
        self._sql, self._facts = sql, facts
        self._decided: dict[tuple[str, str], None] = {}  # each server and table whose rows it has made the truth
        self._sides: dict[tuple[str, str], str] = {}  # the table for each server and side table that it has loaded

    async def informed_steps(self, finding: Finding) -> list[Step]:
        """Return the steps of the alternatives whose conditions hold."""
        if finding.kind == "rows-detached":
            return await self._for_directories(finding)
        if finding.advice.pending:
            return await self._for_pending_commands(finding)
        for choice in finding.alternatives:
            if kept := re.fullmatch(r"If the rows on ([^ ,]+).* are right", choice.condition):
                if finding.kind in _UNSHARED:
                    await self._gather_rows(server_of(kept[1]))
                if "come back" in choice.risk:
                    restored = (".".join(step.table) for step in choice.steps if step.type is Type.RESTORE_REPLICA)
                    self._decided |= dict.fromkeys((server_of(kept[1]), name) for name in (finding.table, *restored))
                return list(choice.steps)
        return list(chain.from_iterable([await self._steps_if_true(finding, each) for each in finding.alternatives]))

    async def _for_pending_commands(self, finding: Finding) -> list[Step]:
        """Cancel a mistake. The application meant all other commands."""
        mistakes = " ".join(filter(self._facts.is_mistake, finding.advice.pending))
        for choice in finding.alternatives:
            if choice.condition.startswith("To cancel") and choice.steps[0].name in mistakes:
                return list(choice.steps)
        steps = []
        for choice in finding.alternatives:
            if choice.condition.startswith("To let"):
                # Where a table seems detached, a query shows whether there is anything to attach.
                probes = (each for each in finding.alternatives if each.condition.startswith("If SHOW"))
                others = [step for each in probes for step in await self._steps_if_true(finding, each)]
                return others or list(choice.steps)
            steps += await self._steps_if_true(finding, choice)
        return steps

    async def _gather_rows(self, kept: str) -> None:
        """Before one server's rows become those of its shard, give it the ones that the application needs."""
        for table, servers in self._facts.tables_with_rows(kept):
            for server in servers:
                with suppress(ClickHouseError):
                    name = ".".join(table)
                    await self._add_lacking(kept, name, await self._rows(server, f"SELECT * FROM {name}"))

    async def insert_saved_rows(self) -> None:
        """Insert the rows of the side tables that a table lacks and the application has not deleted."""
        await self._delete_again()
        for (server, side), table in list(self._sides.items()):
            with suppress(ClickHouseError):
                await self._sql(server, f"SET receive_timeout = 30; SYSTEM SYNC REPLICA {table}")
                await self._add_lacking(server, table, await self._rows(server, f"SELECT * FROM {side}"))
                del self._sides[server, side]

    async def _delete_again(self) -> None:
        """The risk of a decision says that rows which only the other replicas have deleted come back."""
        for server, table in list(self._decided):
            with suppress(ClickHouseError):
                if deleted := self._facts.deleted_rows(server, tuple(table.split(".", 1))):
                    present = set(map(_key, await self._rows(server, f"SELECT k FROM {table}")))
                    if keys := ", ".join(map(str, sorted(deleted & present))):
                        await self._sql(server, f"ALTER TABLE {table} DELETE WHERE k IN ({keys})")
                del self._decided[server, table]

    async def _add_lacking(self, server: str, table: str, saved: Counter[str]) -> None:
        lacking = await self._lacking(server, tuple(table.split(".", 1)))
        if rows := [row for row, copies in saved.items() for _ in range(min(copies, lacking[_key(row)]))]:
            await self._sql(server, f"INSERT INTO {table} SETTINGS insert_deduplicate = 0 VALUES {', '.join(rows)}")

    async def _for_directories(self, finding: Finding) -> list[Step]:
        """Load the directories into side tables if the table lacks some of their rows, or else drop them."""
        *looks, drop = finding.alternatives
        table = tuple(finding.table.split(".", 1))
        lacking = await self._lacking(server_of(finding.replica), table)
        rows = (self._facts.rows_in_directory(server_of(step.replica), table, step.name) for step in drop.steps)
        if not (looks and any(lacking & own for own in rows)):
            return list(drop.steps)
        for step in (step for step in looks[0].steps if step.type is Type.CREATE_TABLE):
            self._sides[server_of(step.replica), ".".join(step.table)] = finding.table
        return list(looks[0].steps)

    async def _lacking(self, server: str, table: tuple[str, ...]) -> Keys:
        if not (needed := self._facts.rows_in_source(server, table)):
            return needed
        present = await self._rows(server, f"SELECT k FROM {'.'.join(table)}")
        return needed - Counter({_key(row): copies for row, copies in present.items()})

    async def _steps_if_true(self, finding: Finding, alternative: Alternative) -> Sequence[Step]:
        condition, facts = alternative.condition, self._facts
        server, table = server_of(finding.replica), tuple(finding.table.split(".", 1))
        if query := re.match(r"If (SELECT .*|SHOW .*?) (fails|succeeds) ", condition):
            holds = await self._succeeds(server, query[1]) == (query[2] == "succeeds")
        elif " cannot convert a column" in condition:
            holds = await self._has_old_type(table, alternative.steps[-1])
        elif condition == "If it is down":
            holds = server_of(alternative.steps[0].replica) in facts.servers_down()
        elif condition.startswith("If no replica that was not read"):
            holds = not facts.servers_down()
        elif condition.startswith("If its disk is gone"):
            holds = facts.disk_is_gone(server, table)
        elif condition.startswith("If ZooKeeper was restored"):
            holds = facts.keeper_was_restored()
        elif address := re.match(r"If (\S+) is the server that had the address (\S+)", condition):
            holds = server_of(await self._sql(server_of(address[1]), "SELECT hostName()")) == server_of(address[2])
        else:
            holds = condition.startswith(_CONSENT) or condition.endswith("has some rows that are needed")
        return alternative.steps if holds else ()

    async def _succeeds(self, server: str, query: str) -> bool:
        try:
            await self._sql(server, query)
        except ClickHouseError:
            return False
        return True

    async def _rows(self, server: str, query: str) -> Counter[str]:
        return Counter(re.findall(r"\([^()]*\)", await self._sql(server, query)))

    async def _has_old_type(self, table: tuple[str, ...], modify: Step) -> bool:
        column, old_type = modify.name, modify.text
        where = f"database = '{table[0]}' AND table = '{table[1]}' AND column = '{column}' AND type = '{old_type}'"
        return (
            await self._sql(server_of(modify.replica), f"SELECT count() FROM system.parts_columns WHERE {where}")
            != "(0)"
        )


def _key(row: str) -> int:
    return int(re.match(r"\((\d+)", row)[1])
