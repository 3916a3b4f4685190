"""Find a user's configuration files, and merge them into what each server would read.

ClickHouse keeps two trees: `config.xml` with `config.d`, and `users.xml` with `users.d`.
"""

from __future__ import annotations

import os
import re
from collections import Counter
from collections.abc import Iterable, Sequence
from copy import deepcopy
from dataclasses import dataclass
from pathlib import Path, PurePosixPath
from xml.etree.ElementTree import Element

from clickhouse_sim.cluster.config_files import (
    MISSING,
    SUFFIXES,
    children_of,
    configuration_files,
    files_in,
    merge,
    read_tree,
    substitute,
)

_OF_USERS = ("profiles", "users", "quotas", "roles")
_OF_IDENTITY = ("macros", "interserver_http_host", "display_name", "include_from", "listen_host", "tcp_port")
_SUGGESTS_SERVER = re.compile(r"(?i)shard|replica|host|node|server")
_DEFAULT_INCLUDES = "metrika.xml"  # older ClickHouse releases read it from /etc without an include_from


@dataclass(frozen=True, slots=True)
class ServerFiles:
    """The merged configuration of one server. `title` names its own file in messages.

    `shared_macros` are the names that only files about no particular server define. With `is_partial`, the server's
    own files only identify it, so the rest is taken from the other servers' files.
    """

    title: str
    server: Element
    users: Element
    shared_macros: frozenset[str]
    is_partial: bool

    @property
    def macros(self) -> dict[str, str]:
        """A macro whose value is not available here is empty. Raises BadArguments if all of them are missing."""
        found = (macro for section in self.server.findall("macros") for macro in children_of(section))
        return {macro.tag: "" if MISSING in macro.attrib else (macro.text or "").strip() for macro in found}


@dataclass(frozen=True, slots=True, eq=False)
class _File:
    """`argument` is the position of the given path that led to this file."""

    path: Path
    argument: int
    tree: Element

    @property
    def is_addition(self) -> bool:
        return self.path.parent.suffix == ".d"


def server_files(paths: Sequence[Path]) -> list[ServerFiles]:
    """Return one element for each server that has its own macros, or else a single one. Raises BadArguments."""
    found: dict[str, _File] = {}
    for argument, given in enumerate(paths):
        for path in _with_users(given):
            found.setdefault(os.path.realpath(path), _File(path, argument, read_tree(path)))
    return _Reader(list(found.values())).servers()


class _Reader:
    def __init__(self, files: Sequence[_File]) -> None:
        self._nearby = [file.path for file in files]
        sources = {self._includes_path([file]) for file in files}
        # A file in config.d is merged even if it also holds substitutions.
        self._files = [
            file for file in files if file.path not in sources or file.is_addition or _include_from(file.tree)
        ]
        self._users_names = {PurePosixPath(_users_file(file.tree)).name for file in files} - {""}
        self._users_names -= {file.path.name for file in files if _users_file(file.tree)}

    def servers(self) -> list[ServerFiles]:
        macros = {file: self._macro_names(file) for file in self._files}
        identifying = [file for file in self._files if any(map(_SUGGESTS_SERVER.search, macros[file]))]
        shared_macros = {name for file in self._files for name in macros[file]}
        shared_macros -= {name for file in identifying for name in macros[file]}
        groups = self._groups(identifying, macros)
        owned = {file for group in groups.values() for file in group}
        servers = []
        for title, group in groups.items():
            files = [file for file in self._files if file in group or file not in owned]
            is_partial = all(element.tag in _OF_IDENTITY for file in group for element in file.tree)
            trees = self._merged(files, of_users=False), self._merged(files, of_users=True)
            servers.append(ServerFiles(title, *trees, frozenset(shared_macros), is_partial))
        return servers

    def _groups(self, identifying: Sequence[_File], macros: dict[_File, list[str]]) -> dict[str, list[_File]]:
        """Return the files of each server. Several servers show in that several files define the same macro.

        A server has all files of its argument, unless that argument leads to several servers.
        """
        counts = Counter(name for file in identifying for name in macros[file] if _SUGGESTS_SERVER.search(name))
        key = "replica" if "replica" in counts else max(counts, key=counts.__getitem__, default="")
        defining = [file for file in identifying if key in macros[file]]
        overriding = {file.argument for file in defining if file.is_addition}
        own = [file for file in defining if file.is_addition or file.argument not in overriding]
        servers_of = Counter(file.argument for file in own)
        return {
            str(file.path): self._of_argument(file) if servers_of[file.argument] == 1 else [file] for file in own
        } or {"": []}

    def _of_argument(self, file: _File) -> list[_File]:
        return [other for other in self._files if other.argument == file.argument]

    def _macro_names(self, file: _File) -> list[str]:
        tree = Element("clickhouse")
        tree.extend(
            deepcopy(element) for element in self._part(file, of_users=False) if element.tag in ("macros", "include")
        )
        self._substitute(tree, [*self._of_argument(file), file])
        return [macro.tag for macro in tree.findall("macros/*") if "remove" not in macro.attrib]

    def _part(self, file: _File, *, of_users: bool) -> Element:
        """Return a file's elements for one tree. ClickHouse ignores those that are in the other tree's files."""
        folder, stem = file.path.parent.name, file.path.stem
        users_stems = {"users", *(PurePosixPath(name).stem for name in self._users_names)}
        only_users = (file.path.parent.stem if file.is_addition else stem) in users_stems
        only_server = bool(self._users_names) and (folder == "config.d" or stem == "config") and not only_users
        part = Element("clickhouse")
        if not of_users and not only_users:
            part.extend(element for element in file.tree if element.tag not in _OF_USERS)
        elif of_users and not only_server and (only_users or any(element.tag in _OF_USERS for element in file.tree)):
            part.extend(element for element in file.tree if element.tag in (*_OF_USERS, "include_from", "include"))
        return part

    def _merged(self, files: Sequence[_File], *, of_users: bool) -> Element:
        merged = Element("clickhouse")
        parts = {file: part for file in files if len(part := self._part(file, of_users=of_users))}
        for part in parts.values():
            merge(merged, deepcopy(part))
        sources = {element.get("incl") for element in merged.iter() if element.get("incl") != element.tag}
        merged[:] = [
            element for element in merged if element.tag not in sources or element.tag in ("macros", "remote_servers")
        ]
        self._substitute(merged, list(parts))
        return merged

    def _substitute(self, tree: Element, files: Sequence[_File]) -> None:
        """Apply the substitutions of these files. If they are not here, mark the elements that would get them."""
        including = [element for element in tree.iter() if "incl" in element.attrib]
        path = self._includes_path(files) if including else None
        names = [name for file in files if (name := _include_from(file.tree))]
        is_absent = bool(names) and path is None
        for element in including:
            if is_absent and not (element.tag == "macros" and "optional" in element.attrib):
                element.set(
                    MISSING,
                    f"<{element.tag}> comes from the include_from {names[-1]}, which is not here: put a copy of that "
                    f"file in {files[0].path.parent}",
                )
        substitute(tree, read_tree(path) if path else Element(""))

    def _includes_path(self, files: Sequence[_File]) -> Path | None:
        if not files:
            return None
        named = [(name, file) for file in files if (name := _include_from(file.tree))]
        name, file = named[-1] if named else (_DEFAULT_INCLUDES, files[0])
        return _located(name, file.path.parent, self._nearby)


def _include_from(tree: Element) -> str:
    """Return the path, or `$VARIABLE` if the variable that has it is not set."""
    if (element := tree.find("include_from")) is None:
        return ""
    text, variable = (element.text or "").strip(), element.get("from_env")
    if not variable:
        return text
    return os.environ.get(variable) or text or f"${variable}"


def _with_users(path: Path) -> list[Path]:
    """Return the files of an argument, and the files of users that belong to them."""
    found = configuration_files([path])
    named = (_located(name, file.parent, ()) for file in found if (name := _users_file(read_tree(file))))
    users = configuration_files(list(filter(None, named))[-1:])
    if not users and not os.path.isdir(path) and path.stem == "config":
        siblings = (path.with_name(f"users{suffix}") for suffix in SUFFIXES)
        users = [*filter(os.path.isfile, siblings), *files_in(path.parent / "users.d")]
    return [file for file in found if file not in users or file == path] + users


def _users_file(tree: Element) -> str:
    return (tree.findtext("user_directories/users_xml/path") or tree.findtext("users_config") or "").strip()


def _located(name: str, folder: Path, nearby: Iterable[Path]) -> Path | None:
    """Find a file that the server names by its own path. A copy next to the configuration comes first."""
    path = PurePosixPath(name)
    tails = [Path(*path.parts[at:]) for at in range(path.is_absolute(), len(path.parts))]
    places = (folder.parent, folder) if folder.suffix == ".d" else (folder,)
    candidates = [place / tail for tail in tails for place in places]
    candidates += [other for other in nearby if other.name == path.name]
    return next(filter(os.path.isfile, [*candidates, folder / name]), None)
