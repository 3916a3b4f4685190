"""The statements that SHOW CREATE and SHOW GRANTS print for an entity (ASTGrantQuery.cpp). Functions block."""

from __future__ import annotations

from replica.api.commands.entities import ROLE, Entity
from replica.definition.metadata.clauses import words
from replica.definition.metadata.rights import has_parameter
from replica.protocol.quoting import backquote_if_needed

_ORDER = ("IDENTIFIED", "VALID", "HOST", "DEFAULT DATABASE", "DEFAULT ROLE", "IN", "SETTINGS")


def create_entity_query(entity: Entity) -> str:
    keys = [*(key for key in _ORDER if key in entity.clauses), *(key for key in entity.clauses if key not in _ORDER)]
    return words(
        "CREATE", entity.kind, backquote_if_needed(entity.name), *(words(key, entity.clauses[key]) for key in keys)
    )


def _quoted_pattern(name: str) -> str:
    """Quote a name, but not the `*` that makes it a prefix."""
    if name.endswith("*"):
        return backquote_if_needed(name.removesuffix("*")) + "*"
    return backquote_if_needed(name)


def grant_queries(entity: Entity) -> list[str]:
    groups: dict[tuple[str, bool, bool], dict[str, list[str]]] = {}
    for right in entity.rights:
        names = [_quoted_pattern(name) for name in right.path]
        if right.privilege == ROLE:
            place, item = "", names[0]
        else:
            steps = 1 if has_parameter(right.privilege) else 2
            place, item = f"ON {'.'.join([*names, '*', '*'][:steps])}", right.privilege
        groups.setdefault((place, right.with_option, right.is_revoked), {}).setdefault(item, []).extend(names[2:])
    queries = []
    for (place, with_option, is_revoked), items in groups.items():
        listed = ", ".join(f"{item}({', '.join(columns)})" if columns else item for item, columns in items.items())
        option = ""
        if with_option:
            option = "GRANT OPTION" if place else "ADMIN OPTION"
        if is_revoked:
            queries.append(
                words("REVOKE", option and f"{option} FOR", listed, place, "FROM", backquote_if_needed(entity.name))
            )
        else:
            queries.append(
                words("GRANT", listed, place, "TO", backquote_if_needed(entity.name), option and f"WITH {option}")
            )
    return queries
