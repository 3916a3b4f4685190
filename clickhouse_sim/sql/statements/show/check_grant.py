"""CHECK GRANT, from the declared grants of the current user and its default roles."""

from __future__ import annotations

from dataclasses import dataclass

from clickhouse_sim.sql.query.results.answer import Answer
from clickhouse_sim.sql.servers import Replica
from clickhouse_sim.sql.statements.create.entities import rights_of
from replica.api.commands.entities import Right
from replica.api.errors import NotImplementedInModel
from replica.api.rows import Scan
from replica.definition.metadata.rights import allows


@dataclass(frozen=True, slots=True)
class CheckGrant:
    user: str
    rights: tuple[Right, ...]


def check_grant(statement: CheckGrant, replica: Replica) -> Answer:
    """Return 1, or raise NotImplementedInModel: ClickHouse also derives implicit privileges, so 0 may be wrong.

    A user that was never declared has every privilege, like `default`.
    """
    grantees = _grants_of(statement.user, replica)
    for right in statement.rights:
        if grantees and not allows(grantees, right):
            raise NotImplementedInModel(
                f"CHECK GRANT is not supported for a privilege that was not granted, because grants are not "
                f"enforced: GRANT {right.privilege} to {statement.user}"
            )
    return Answer(("result",), ((1,),))


def _grants_of(user: str, replica: Replica) -> list[list[Right]]:
    """Return the rights of the user, and those of each of its enabled roles."""
    rows = replica.scan(Scan("system", "declarations")).to_pylist()
    declared = {(row["kind"], row["name"]): row["grants"] for row in rows}
    roles = [row for row in replica.scan(Scan("system", "role_grants")).to_pylist() if row["granted_role_is_default"]]
    enabled = [("USER", user)] if ("USER", user) in declared else []
    for kind, name in enabled:
        granted = {("ROLE", row["granted_role_name"]) for row in roles if row[f"{kind.lower()}_name"] == name}
        enabled += sorted(granted.difference(enabled))
    return [[right for text in declared.get(each, ()) for right in rights_of(text, "")] for each in enabled]
