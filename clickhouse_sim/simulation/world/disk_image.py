"""Disk contents in two layers: visible to programs, and durable across a power loss.

The model is pure and follows a journalling file system. Directory changes take effect in order. `fsync` makes a
file's content durable, and `fsync_folder` a folder's changes together with the earlier changes they depend on. A
rename is durable on both sides or on neither. A power loss keeps durable state, a random prefix of the other
directory changes, and some unsynced content, intact or torn.
"""

from __future__ import annotations

import errno
import os
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from replica.api.errors import BadArguments
from replica.storage.parts.disk import check_names, path_steps
from replica.storage.runtime.environment import Chance, Links


@dataclass(eq=False, slots=True)
class _File:
    content: bytes
    durable: bytes = b""  # a file whose name outlives its content is there, and empty
    before_corruption: bytes | None = None


@dataclass(eq=False, slots=True)
class _Folder:
    names: dict[str, _Node] = field(default_factory=dict)
    durable: dict[str, _Node] = field(default_factory=dict)
    modified: float = 0


_Node = _File | _Folder


class _NameChange(NamedTuple):
    """`name` in `folder` now stands for `node`, or for nothing."""

    folder: _Folder
    name: str
    node: _Node | None


# A system does not keep changes back for ever: beyond so many the older half becomes durable by itself.
_JOURNAL_LIMIT = 1000

_Step = tuple[_NameChange, ...]  # changes that become durable together: one, or the two of a rename


class DiskImage:
    """Files and folders below a root, named by `/`-separated relative paths; "" is the root itself.

    The operations are those of the `Disk` port, with its errors. A disk may be `full`; unless it `appends`, as some
    remote ones do not, every append is refused. `clock` dates the changes of folders.
    """

    def __init__(self) -> None:
        self.full = False
        self.appends = True
        self.clock: Callable[[], float] = float
        self._root = _Folder()
        self._journal: list[_Step] = []

    def copy(self) -> DiskImage:
        """Return a disk on which all the current files and folders are durable."""
        image = DiskImage()
        image._root = _durable_copy(self._root)
        return image

    # --- reading ---------------------------------------------------------------------------------------------

    def exists(self, path: str) -> bool:
        try:
            self._node(path)
        except (FileNotFoundError, NotADirectoryError):
            return False
        return True

    def read(self, path: str) -> bytes:
        return self._file(path).content

    def read_folder(self, path: str) -> dict[str, bytes]:
        return {name: self.read(f"{path}/{name}") for name in self.names(path)}

    def names(self, path: str) -> list[str]:
        return sorted(self._folder(path).names)

    def modified(self, path: str) -> float:
        return self._folder(path).modified

    def entries_below(self, path: str) -> list[str]:
        """Paths of all that removing `path` takes away, in the order of removal: contents first, itself last."""
        node = self._node(path)
        if isinstance(node, _File):
            return [path]
        return [entry for name in sorted(node.names) for entry in self.entries_below(f"{path}/{name}")] + [path]

    def is_durable(self, path: str) -> bool:
        """Whether it is there, and a loss of power would leave it with all that is below it, whatever is drawn."""
        node: _Node = self._root
        for name in path_steps(path):
            if not isinstance(node, _Folder) or name not in node.names:
                return False
            if node.durable.get(name) is not node.names[name]:
                return False
            node = node.names[name]
        return _is_settled(node)

    # --- changing --------------------------------------------------------------------------------------------

    def make_folder(self, path: str) -> None:
        folder, steps = self._root, path_steps(path)
        for depth, name in enumerate(steps, 1):
            node = folder.names.get(name)
            if node is None:
                self._need_space(path)
                node = _Folder()
                self._change(_NameChange(folder, name, node))
            elif isinstance(node, _File):
                if depth < len(steps):
                    raise _error(NotADirectoryError, errno.ENOTDIR, path)
                raise _error(FileExistsError, errno.EEXIST, path)
            folder = node

    def write(self, path: str, data: bytes) -> None:
        """A new file takes the name; other names of the old one keep what they had."""
        folder, name = self._place(path)
        if isinstance(folder.names.get(name), _Folder):
            raise _error(IsADirectoryError, errno.EISDIR, path)
        self._need_space(path)
        self._change(_NameChange(folder, name, _File(data)))

    def write_folder(self, path: str, files: Sequence[tuple[str, bytes]], fsync: bool, links: Links = ()) -> None:
        check_names([*files, *links])
        above, name = self._place(path)
        if name in above.names:
            self.remove(path)
        self._need_space(path)
        nodes = [(file_name, _File(content)) for file_name, content in files]
        nodes += [(file_name, self._file(source)) for file_name, source in links]
        folder = _Folder(modified=self.clock())
        self._change(_NameChange(above, name, folder))
        for file_name, file in nodes:
            if fsync:
                file.durable = file.content
                folder.names[file_name] = folder.durable[file_name] = file
            else:
                self._change(_NameChange(folder, file_name, file))

    def append(self, path: str, data: bytes) -> None:
        file = self._file(path)
        if not self.appends:
            raise _error(OSError, errno.EOPNOTSUPP, path)
        self._need_space(path)
        file.content += data

    def rename(self, source: str, target: str, fsync: bool = False) -> None:
        source_steps, target_steps = _entry_steps(source), _entry_steps(target)
        node = self._node(source)
        source_folder, source_name = self._place(source)
        target_folder, target_name = self._place(target)
        replaced = target_folder.names.get(target_name)
        if isinstance(node, _Folder):
            if replaced is not None:
                raise _error(FileExistsError, errno.EEXIST, target)
            if target_steps[: len(source_steps)] == source_steps:
                raise _error(OSError, errno.EINVAL, target)
        elif isinstance(replaced, _Folder):
            raise _error(IsADirectoryError, errno.EISDIR, target)
        if source_steps != target_steps:
            self._change(_NameChange(source_folder, source_name, None), _NameChange(target_folder, target_name, node))
        if fsync:
            _settle(self._taken_from_journal(target_folder))

    def link(self, source: str, target: str) -> None:
        _entry_steps(target)
        file = self._node(source)
        folder, name = self._place(target)
        if name in folder.names:
            raise _error(FileExistsError, errno.EEXIST, target)
        if isinstance(file, _Folder):
            raise _error(PermissionError, errno.EPERM, source)
        self._change(_NameChange(folder, name, file))

    def remove(self, path: str) -> None:
        _entry_steps(path)
        self.remove_entries(self.entries_below(path))

    def remove_entries(self, entries: list[str]) -> None:
        """Remove these files and empty folders, one by one."""
        for entry in entries:
            folder, name = self._place(entry)
            self._change(_NameChange(folder, name, None))

    def fsync(self, path: str) -> None:
        file = self._file(path)
        file.durable = file.content

    def fsync_folder(self, path: str) -> None:
        _settle(self._taken_from_journal(self._folder(path)))

    # --- misfortune ------------------------------------------------------------------------------------------

    def lose_power(self, chance: Chance) -> None:
        """Revert to the durable state, and keep a random share of the rest (option 0: nothing)."""
        _settle(self._journal[: chance.choose("disk names kept", range(len(self._journal) + 1))])
        self._journal.clear()
        _fall_back(self._root, chance)

    def read_uncorrupted(self, path: str) -> dict[str, bytes]:
        """As `read_folder`, without the effects of `corrupt`."""
        files = {name: self._file(f"{path}/{name}") for name in self.names(path)}
        return {name: file.before_corruption or file.content for name, file in files.items()}

    def is_same_file(self, path: str, other: str) -> bool:
        return self._node(path) is self._node(other)

    def corrupt(self, path: str, position: int) -> None:
        """Flip a bit of one byte of a file, behind everybody's back; `position` wraps around its length."""
        file = self._file(path)
        if file.content:
            file.before_corruption = file.before_corruption or file.content
            corrupted = bytearray(file.content)
            corrupted[position % len(corrupted)] ^= 1
            file.content = file.durable = bytes(corrupted)

    # --- names -----------------------------------------------------------------------------------------------

    def _change(self, *step: _NameChange) -> None:
        for change in step:
            _apply(change, change.folder.names)
            change.folder.modified = self.clock()
        self._journal.append(step)
        if len(self._journal) > _JOURNAL_LIMIT:
            half = _JOURNAL_LIMIT // 2
            _settle(self._journal[:half])
            del self._journal[:half]

    def _taken_from_journal(self, folder: _Folder) -> list[_Step]:
        """The steps that touch this folder, and the earlier ones that touch a folder they touch, in order."""
        touched, taken, left = {folder}, [], []
        for step in reversed(self._journal):
            first, last = step[0].folder, step[-1].folder
            if first in touched or last in touched:
                touched.update((first, last))
                taken.append(step)
            else:
                left.append(step)
        self._journal = left[::-1]
        return taken[::-1]

    def _node(self, path: str) -> _Node:
        node: _Node = self._root
        for name in path_steps(path):
            if isinstance(node, _File):
                raise _error(NotADirectoryError, errno.ENOTDIR, path)
            if name not in node.names:
                raise _error(FileNotFoundError, errno.ENOENT, path)
            node = node.names[name]
        return node

    def _file(self, path: str) -> _File:
        node = self._node(path)
        if isinstance(node, _Folder):
            raise _error(IsADirectoryError, errno.EISDIR, path)
        return node

    def _folder(self, path: str) -> _Folder:
        node = self._node(path)
        if isinstance(node, _File):
            raise _error(NotADirectoryError, errno.ENOTDIR, path)
        return node

    def _place(self, path: str) -> tuple[_Folder, str]:
        """The folder that holds, or would hold, this path, and the name in it."""
        *above, name = _entry_steps(path)
        return self._folder("/".join(above)), name

    def _need_space(self, path: str) -> None:
        if self.full:
            raise _error(OSError, errno.ENOSPC, path)


def _durable_copy(folder: _Folder) -> _Folder:
    names: dict[str, _Node] = {
        name: _File(node.content, node.content) if isinstance(node, _File) else _durable_copy(node)
        for name, node in folder.names.items()
    }
    return _Folder(names, dict(names), folder.modified)


def _is_settled(node: _Node) -> bool:
    if isinstance(node, _File):
        return node.content == node.durable
    return node.names == node.durable and all(map(_is_settled, node.names.values()))


def _settle(steps: list[_Step]) -> None:
    for step in steps:
        for change in step:
            _apply(change, change.folder.durable)


def _apply(change: _NameChange, names: dict[str, _Node]) -> None:
    if change.node is None:
        names.pop(change.name, None)
    else:
        names[change.name] = change.node


def _fall_back(folder: _Folder, chance: Chance) -> None:
    folder.names = dict(folder.durable)
    for name in sorted(folder.names):
        node = folder.names[name]
        if isinstance(node, _Folder):
            _fall_back(node, chance)
        elif node.content != node.durable:
            node.content = node.durable = _surviving_content(node, chance)


def _surviving_content(file: _File, chance: Chance) -> bytes:
    """Return a file's content after a power loss. The end of what was appended may be lost, but no durable byte."""
    fate = chance.choose("disk content kept", ("durable", "torn", "written"))
    if fate == "torn":
        kept = len(file.durable) if file.content.startswith(file.durable) else 0
        return file.content[: chance.choose("disk content torn at", range(kept, len(file.content) + 1))]
    return file.content if fate == "written" else file.durable


def _entry_steps(path: str) -> tuple[str, ...]:
    """The names along a path, which must not be the root itself."""
    steps = path_steps(path)
    if not steps:
        raise BadArguments("this cannot be done to a server's root folder itself: name a file or folder in it")
    return steps


def _error(kind: type[OSError], number: int, path: str) -> OSError:
    return kind(number, os.strerror(number), path)
