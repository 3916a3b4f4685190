"""Statements about users, roles, grants, workloads and other entities that are stored but have no effect.

The engine has no syntax tree for them. It checks their syntax, and we read the words of its canonical text.
"""

from __future__ import annotations

import re
from itertools import groupby

from clickhouse_sim.access.redaction import HIDDEN
from clickhouse_sim.sql.text.lexer import tokens
from replica.api.commands.entities import (
    ROLE,
    AlterEntities,
    ChangeRights,
    CreateEntities,
    DropEntities,
    EntityCommand,
    Right,
)
from replica.api.errors import NotImplementedInModel
from replica.definition.metadata.rights import has_parameter
from replica.definition.sql_engine.syntax import Node, formatted, parse
from replica.protocol.quoting import backquote, string_literal, unescape

_KINDS = "USER|ROLE|QUOTA|SETTINGS PROFILE|WORKLOAD|RESOURCE|NAMED COLLECTION|FUNCTION|ROW POLICY|MASKING POLICY"
_NAME = r"(?:\w+|`(?:[^`\\]|\\.)*`|'(?:[^'\\]|\\.)*')(?:@(?:\w+|'[^']*'|`[^`]*`))?"
_NAMES = rf"{_NAME}(?:, {_NAME})*"
_ON_CLUSTER = rf"(?: ON CLUSTER (?P<cluster>{_NAME}))?"
_DEFINITION = re.compile(
    rf"(?P<verb>CREATE|ALTER|DROP) (?P<replace>OR REPLACE )?(?P<kind>{_KINDS}) (?P<mode>IF (?:NOT )?EXISTS |OR "
    rf"REPLACE )?(?P<names>{_NAMES})(?: (?:IN|FROM) (?:local_directory|memory|replicated))?{_ON_CLUSTER}(?P<rest>.*)",
    re.DOTALL,
)
_DEFAULT_ROLE = re.compile(rf"SET DEFAULT ROLE (?P<roles>.*) TO (?P<names>{_NAMES})", re.DOTALL)
_GRANT = re.compile(
    rf"(?P<verb>GRANT|REVOKE){_ON_CLUSTER} (?P<option>\w+ OPTION FOR )?(?P<rights>.*) (?:TO|FROM) "
    rf"(?P<all>ALL(?: EXCEPT |$))?(?P<names>{_NAMES})?(?P<options>(?: WITH \w+ OPTION)*)",
    re.DOTALL,
)
_PLACE = rf"(?:{_NAME})?\*?(?:\.(?:{_NAME})?\*?)?"
_PRIVILEGE = re.compile(rf"(?P<name>\w[\w ]*?)(?:\((?P<columns>{_NAMES})\))?(?: ON (?P<place>{_PLACE}))?(?:, |$)")
_SHOW = re.compile(
    r"SHOW (?:(?P<grants>GRANTS)(?: FOR)?|(?P<create>CREATE )?(?P<kind>USER|ROLE|QUOTA|SETTINGS PROFILE)S?)"
    rf"(?: (?!FORMAT )(?P<names>{_NAMES}))?(?P<format> FORMAT \w+)?"
)
_CLAUSES = (
    *("IDENTIFIED", "VALID", "HOST", "DEFAULT DATABASE", "DEFAULT ROLE", "SETTINGS", "GRANTEES", "RENAME TO"),
    *("ADD", "DROP", "MODIFY", "RESET", "TO", "IN"),
)
_ONLY_LIMITS = re.compile(
    r"PROFILE|INHERIT|NONE|readonly|allow_ddl|priority|workload|load_balancing|use_uncompressed_cache|log_\w+"
    r"|max_(memory_usage\w*|threads|execution_time|concurrent_\w+|sessions_\w+|\w*bandwidth\w*|(rows|bytes)_to_read)"
    r"|max_(bytes_(ratio_)?before_external_\w+|result_(rows|bytes)|query_size|ast_\w+|expanded_ast_elements)"
)
"""Settings that can stop or slow down a query, as grants and quotas can, but cannot change its result."""


def entity_tree(sql: str) -> Node | None:
    """Return a tree for such a statement, or None for any other. Raises NotImplementedInModel."""
    text = formatted(sql)
    if policy := re.match(r"(CREATE|ALTER) ((ROW|MASKING) POLICY)", text):
        raise NotImplementedInModel(
            f"{policy[2]} is not supported: ignoring it would change the results of queries. Leave it out of tests"
        )
    if found := re.fullmatch(r"SHOW ROW POLICIES\b.*?( FORMAT \w+)?", text):  # there are none
        return parse(f"SELECT '' AS name WHERE 0{found[1] or ''}")
    if found := _SHOW.fullmatch(text):
        return parse(_shown(found) + (found["format"] or ""))
    if found := _DEFAULT_ROLE.fullmatch(text):
        text = f"ALTER USER {found['names']} DEFAULT ROLE {found['roles']}"
    if found := _DEFINITION.fullmatch(text) or _GRANT.fullmatch(text):
        return {"type": "EntityQuery", "text": text, "cluster": "".join(_names(found["cluster"]))}
    return None


def parse_entity(tree: Node, database: str, user: str) -> EntityCommand:
    """Raises NotImplementedInModel."""
    if found := _GRANT.fullmatch(tree["text"]):
        return _grant(found, database, user)
    found = _DEFINITION.fullmatch(tree["text"])
    assert found is not None
    kind, names, mode = found["kind"], _names(found["names"]), found["mode"] or ""
    if found["verb"] == "DROP":
        return DropEntities(kind, names, if_exists=bool(mode))
    rest, _, settings = found["rest"].partition(" DROP ALL SETTINGS, DROP ALL PROFILES")  # `ALTER … SETTINGS`
    settings = re.sub(r"\bADD (SETTINGS? )?", "", settings).removeprefix(",")
    clauses = _clauses(kind, f"{rest} SETTINGS{settings}".strip() if settings else rest.strip())
    if found["verb"] == "CREATE":
        implied = {"IDENTIFIED": "WITH no_password"} if kind == "USER" else {}
        return CreateEntities(kind, names, implied | clauses, "EXISTS" in mode, "OR" in (found["replace"] or mode))
    if partial := clauses.keys() & {"", "ADD", "DROP", "MODIFY", "RESET"}:
        raise NotImplementedInModel(
            f"ALTER {kind} {min(partial) or '…'} is not supported: give the whole clause, or drop and create it"
        )
    new_name = "".join(_names(clauses.pop("RENAME TO", "")))
    return AlterEntities(kind, names, clauses, bool(mode), new_name)


def rights_of(statement: str, database: str) -> tuple[Right, ...]:
    """Return the rights in the canonical text of a GRANT or REVOKE. Raises NotImplementedInModel."""
    found = _GRANT.fullmatch(statement)
    assert found is not None
    return _grant(found, database, "").rights


def _names(text: str | None) -> tuple[str, ...]:
    def plain(name: str) -> str:
        return "".join(unescape(each[0][1:-1]) if each[0][0] in "'`" else each[0] for each in tokens(name))

    return tuple(map(plain, re.findall(_NAME, text or "")))


def without_values(collection: str) -> str:
    """Any value of a named collection may be a credential."""
    return re.sub(rf" = (-?[\w.]+|{_NAME})", f" = '{HIDDEN}'", collection)


def _clauses(kind: str, text: str) -> dict[str, str]:
    """Split the text at its keywords, and remove secrets."""
    if kind == "NAMED COLLECTION":
        return {"": without_values(text)}
    clauses: dict[str, str] = {}
    key, start = "", 0
    for token in tokens(text):
        keyword = next((each for each in _CLAUSES if f"{text} ".startswith(f"{each} ", token.start())), None)
        if keyword and token.start() >= start:
            clauses[key], key, start = text[start : token.start()].strip(), keyword, token.start() + len(keyword)
    clauses[key] = text[start:].strip()
    clauses = {key: value for key, value in clauses.items() if key or value}
    if "IDENTIFIED" in clauses:
        methods = re.sub(r"'(?:[^'\\]|\\.)*'", "", clauses["IDENTIFIED"]).removeprefix("WITH ").split(", ")
        kinds = (re.sub(r"^BY$", "sha256_password", each.split()[0]) for each in methods if each.strip())
        clauses["IDENTIFIED"] = f"WITH {', '.join(each.replace('_hash', '_password') for each in kinds)}"
    if clauses.get("DEFAULT DATABASE", "NONE") not in ("NONE", "default", "`default`"):
        raise NotImplementedInModel(
            "DEFAULT DATABASE of a user is not supported, as it would change which tables a query reads: remove it, "
            "and set the database in the client"
        )
    settings = re.sub(r"'(?:[^'\\]|\\.)*'", "", clauses.get("SETTINGS", "")) if kind != "WORKLOAD" else ""
    for name in (each.split()[0].strip("`") for each in settings.split(", ") if each):
        if not _ONLY_LIMITS.fullmatch(name):
            raise NotImplementedInModel(
                f"Setting {name} of a {kind.lower()} is not supported, as ignoring it could change results: remove "
                "it, and set it in the client"
            )
    return clauses


def _grant(found: re.Match[str], database: str, user: str) -> ChangeRights:
    text, options = found["rights"], found["options"]
    flags = (bool(found["option"]) or "GRANT" in options or "ADMIN" in options, found["verb"] == "REVOKE")
    rights = []
    if "ON" not in (token[0] for token in tokens(text)):
        if text.split()[0] in ("ALL", "NONE"):
            raise NotImplementedInModel(f"{found['verb']} {text} is not supported: name the roles")
        rights = [Right(ROLE, (name,), *flags) for name in _names(text)]
    else:
        items = list(_PRIVILEGE.finditer(text))
        if "".join(each[0] for each in items) != text or text.startswith("CURRENT GRANTS"):
            raise NotImplementedInModel(f"{found['verb']} {text} is not supported: list privileges ON tables")
        path: tuple[str, ...] = ()
        for item in reversed(items):  # ON follows the privileges that it applies to
            path = _path(item["place"], item["name"], database) if item["place"] else path
            columns: list[tuple[str, ...]] = [(each,) for each in _names(item["columns"])] or [()]
            rights += [Right(item["name"], (*path, *column), *flags) for column in columns]
    names = tuple(user if name == "CURRENT_USER" else name for name in _names(found["names"]))
    return ChangeRights(names, tuple(rights), bool(found["all"]), "REPLACE" in options)


def _path(place: str, privilege: str, database: str) -> tuple[str, ...]:
    parts = groupby((token[0] for token in tokens(place)), lambda word: word == ".")
    steps = ["".join(each if each == "*" else _names(each)[0] for each in words) for dot, words in parts if not dot]
    if len(steps) == 1 and not has_parameter(privilege):
        steps.insert(0, database)
    return tuple(each for each in steps if each != "*")


def _shown(found: re.Match[str]) -> str:
    """Return the SELECT for a SHOW statement."""
    title = found.string.removesuffix(found["format"] or "").removeprefix("SHOW ")
    kinds = "'USER', 'ROLE'" if found["grants"] else string_literal(found["kind"])
    if not (found["grants"] or found["create"]):
        return f"SELECT name FROM system.declarations WHERE kind = {kinds} ORDER BY name"
    column = "arrayJoin(grants)" if found["grants"] else "create_query"
    rows = f"FROM system.declarations WHERE kind IN ({kinds})"
    names = _names(found["names"])
    if not names and not title.endswith(("USERS", "ROLES", "QUOTAS", "PROFILES")):
        names = ("default",)
    if names and names != ("ALL",):
        listed = ", ".join(string_literal("default" if name == "CURRENT_USER" else name) for name in names)
        rows += f" AND name IN ({listed})"
        message = string_literal(f"There is no {(found['kind'] or 'user or role').lower()} {' or '.join(names)}")
        rows += f" AND NOT (SELECT throwIf(uniqExact(name) < {len(set(names))}, {message}) {rows})"
    return f"SELECT {column} AS {backquote(title)} {rows} ORDER BY name"
