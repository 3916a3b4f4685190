"""The SQL functions, users, roles, workloads and other entities of one server. Only functions have an effect."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from functools import partial

from replica.api.commands.entities import (
    ROLE,
    AlterEntities,
    ChangeRights,
    CreateEntities,
    DropEntities,
    Entity,
    EntityCommand,
    Right,
)
from replica.api.errors import BadArguments, ClickHouseError, error_class
from replica.definition.metadata.rights import reduced
from replica.server.service.catalog import Catalog
from replica.storage.runtime.environment import Environment
from replica.storage.runtime.randomness import new_uuid

_Stored = dict[tuple[str, str], Entity]

_BUILT_IN = (
    Entity("SETTINGS PROFILE", "default"),
    Entity("USER", "default", {"IDENTIFIED": "WITH no_password"}, (Right("ALL", (), with_option=True),)),
)
_GRANTEES = ("USER", "ROLE")
_EXISTS = {
    "FUNCTION": (609, "FUNCTION_ALREADY_EXISTS"),
    "NAMED COLLECTION": (670, "NAMED_COLLECTION_ALREADY_EXISTS"),
    **dict.fromkeys(("WORKLOAD", "RESOURCE"), (36, "BAD_ARGUMENTS")),
}
_MISSING = {
    "FUNCTION": (46, "UNKNOWN_FUNCTION"),
    "NAMED COLLECTION": (669, "NAMED_COLLECTION_DOESNT_EXIST"),
    "USER": (192, "UNKNOWN_USER"),
    "ROLE": (511, "UNKNOWN_ROLE"),
    "QUOTA": (199, "UNKNOWN_QUOTA"),
    "SETTINGS PROFILE": (180, "THERE_IS_NO_PROFILE"),
}


class Entities:
    def __init__(self, environment: Environment, stored: list[Entity] | None) -> None:
        self._environment = environment
        self._lock = asyncio.Lock()
        self.all = list(_BUILT_IN) if stored is None else stored

    async def execute(self, command: EntityCommand) -> None:
        """Apply all of a command or nothing. Raises ClickHouseError and OSError."""
        async with self._lock:
            stored = {(each.kind, each.name): each for each in self.all}
            match command:
                case CreateEntities():
                    self._create(stored, command)
                case AlterEntities():
                    _alter(stored, command)
                case DropEntities():
                    _drop(stored, command)
                case ChangeRights():
                    await self._environment.workers.run("reduce grants", partial(_change_rights, stored, command))
            _check_workloads(stored)
            entities = [each for _, each in sorted(stored.items())]
            await Catalog(self._environment.disk).save_entities(entities)
            self.all = entities

    def _create(self, stored: _Stored, command: CreateEntities) -> None:
        kind = command.keyword
        for name in command.names:
            if (kind, name) not in stored or command.or_replace:
                stored[kind, name] = Entity(kind, name, command.clauses, uuid=new_uuid(self._environment.chance))
                roles = command.clauses.get("DEFAULT ROLE", "").split(", ")  # they are granted too
                granted = (Right(ROLE, (role,)) for each in roles if ("ROLE", role := each.strip("`'")) in stored)
                stored[kind, name] = replace(stored[kind, name], rights=tuple(granted))
            elif not command.if_not_exists:
                raise _exists(kind, name)


def _exists(kind: str, name: str) -> ClickHouseError:
    error = error_class(*_EXISTS.get(kind, (493, "ACCESS_ENTITY_ALREADY_EXISTS")))
    return error(f"{kind.capitalize()} {name} already exists: drop it, or use IF NOT EXISTS")


def _missing(kind: str, name: str) -> ClickHouseError:
    return error_class(*_MISSING.get(kind, (36, "BAD_ARGUMENTS")))(f"There is no {kind.lower()} {name}: create it")


def _named(stored: _Stored, command: AlterEntities | DropEntities) -> list[Entity]:
    for name in command.names:
        if (command.keyword, name) not in stored and not command.if_exists:
            raise _missing(command.keyword, name)
    return [each for each in stored.values() if each.kind == command.keyword and each.name in command.names]


def _alter(stored: _Stored, command: AlterEntities) -> None:
    for old in _named(stored, command):
        del stored[old.kind, old.name]
        if (old.kind, name := command.new_name or old.name) in stored:
            raise _exists(old.kind, name)
        stored[old.kind, name] = replace(old, name=name, clauses={**old.clauses, **command.clauses})
        _follow_role(stored, old, name)


def _drop(stored: _Stored, command: DropEntities) -> None:
    for old in _named(stored, command):
        del stored[old.kind, old.name]
        _follow_role(stored, old, "")


def _follow_role(stored: _Stored, old: Entity, name: str) -> None:
    """Rename a role in the grants of it, or remove them if it has no name any more."""
    if old.kind != "ROLE":
        return
    for key, entity in stored.items():
        granted = [right for right in entity.rights if (right.privilege, right.path) == (ROLE, (old.name,))]
        kept = [right for right in entity.rights if right not in granted]
        stored[key] = replace(entity, rights=(*kept, *(replace(right, path=(name,)) for right in granted if name)))


def _change_rights(stored: _Stored, command: ChangeRights) -> None:
    roles = [each.path[0] for each in command.rights if each.privilege == ROLE]
    if missing := [name for name in roles if ("ROLE", name) not in stored]:
        raise _missing("ROLE", missing[0])
    named = [next((key for kind in _GRANTEES if (key := (kind, name)) in stored), None) for name in command.names]
    if None in named:
        raise _missing("ROLE", command.names[named.index(None)])
    for key, each in stored.items():
        if each.kind in _GRANTEES and (key in named) != command.all_except:
            kept = [
                right for right in each.rights if not command.replaces or (right.privilege == ROLE) != bool(roles)
            ]
            stored[key] = replace(each, rights=reduced([*kept, *command.rights]))


def _check_workloads(stored: _Stored) -> None:
    parents = {
        name: each.clauses.get("IN", "").strip("`") for (kind, name), each in stored.items() if kind == "WORKLOAD"
    }
    for name, parent in parents.items():
        if parent and parent not in parents:
            raise BadArguments(f"Workload {name} needs its parent {parent}: create parents first, and drop them last")
