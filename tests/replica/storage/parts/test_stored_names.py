"""Databases and tables whose names differ only in case."""

import itertools
import os

import pytest

from replica.api.commands import CreateDatabase
from replica.api.errors import CorruptedData
from replica.server.service.catalog import Catalog
from replica.storage.parts.disk import LocalDisk
from replica.storage.parts.file_names import escape_for_file_name, table_folder
from replica.storage.parts.stored_names import StoredNames, given_name, stored_path

pytestmark = pytest.mark.real_time

TABLES = [("d", "t"), ("d", "T"), ("D", "t"), ("D", "T")]


def ignoring_case(root):
    (root / ".WRITING").mkdir(exist_ok=True)  # the disk finds its folder `.writing` under this name
    return LocalDisk(root)


async def fill(disk, tables):
    for name in tables:
        await disk.make_folder(table_folder(*name))
        await disk.write(f"{table_folder(*name)}/rows", ".".join(name).encode())


async def assert_filled(disk):
    assert (await disk.list("data"), await disk.list("data/D")) == (["D", "d"], ["T", "t"])
    for name in TABLES:
        assert await disk.read(f"{table_folder(*name)}/rows") == ".".join(name).encode()


def files(root):
    return sorted(str(path.relative_to(root)) for path in root.glob("data/*/*/rows"))


@pytest.mark.parametrize("reopened", [ignoring_case, LocalDisk])
async def test_namesakes_get_their_own_folders(tmp_path, reopened):
    await fill(disk := ignoring_case(tmp_path), TABLES)
    assert files(tmp_path) == ["data/%44/%54/rows", "data/%44/t/rows", "data/d/%54/rows", "data/d/t/rows"]
    await assert_filled(disk)
    (tmp_path / ".WRITING").rmdir()
    await assert_filled(reopened(tmp_path))
    assert stored_path(tmp_path, "data/D/T/rows").read_text() == "D.T"


async def test_a_stored_name_is_kept_and_outlasts_its_namesake(tmp_path):
    await fill(LocalDisk(tmp_path), [("d", "T")])
    disk = ignoring_case(tmp_path)
    await fill(disk, [("d", "t")])
    assert files(tmp_path) == ["data/d/%74/rows", "data/d/T/rows"]
    await disk.remove("data/d/T")
    assert await ignoring_case(tmp_path).read("data/d/t/rows") == b"d.t"


async def test_nothing_is_escaped_where_case_matters(tmp_path):
    await fill(disk := LocalDisk(tmp_path), TABLES)
    if (tmp_path / "DATA").exists():
        pytest.skip("this file system ignores case")
    assert files(tmp_path) == sorted(f"data/{database}/{table}/rows" for database, table in TABLES)
    await assert_filled(disk)


async def test_a_detached_part_is_taken_only_by_its_exact_name(tmp_path, monkeypatch):
    disk = ignoring_case(tmp_path)
    await disk.make_folder("data/d/t/detached/ALL_1_1_0")
    await disk.rename("data/d/t/detached/ALL_1_1_0", "data/d/t/detached/ALL_2_2_0")
    monkeypatch.setattr(os, "listdir", lambda _: ["all_2_2_0"])  # as if it were found under another spelling
    with pytest.raises(FileNotFoundError):
        await disk.rename("data/d/t/detached/ALL_2_2_0", "data/d/t/ALL_2_2_0")


def test_every_spelling_is_stored_apart_and_read_back(tmp_path):
    names = [escape_for_file_name("".join(each)) for each in itertools.product("aA", ".%", "4fF", "1zZ", "éÉ")]
    stored_names = StoredNames(tmp_path, ignores_case=True)
    stored = [stored_names.stored(f"metadata/d/{name}.json").removeprefix("metadata/d/") for name in names]
    assert len({each.lower() for each in stored}) == len(names)
    assert [given_name("metadata/d", each) for each in stored] == [f"{name}.json" for name in names]


def test_the_longest_name_still_fits(tmp_path):
    stored_names = StoredNames(tmp_path, ignores_case=True)
    assert [len(stored_names.stored(f"data/{letter * 206}")) - len("data/") for letter in "tT"] == [206, 208]


async def test_a_database_in_the_folder_of_its_namesake_does_not_open_empty(tmp_path):
    await Catalog(LocalDisk(tmp_path)).add(CreateDatabase("shop"))
    (tmp_path / "metadata/shop").rename(tmp_path / "metadata/Shop")
    with pytest.raises(CorruptedData, match="rename metadata/Shop and data/Shop to shop"):
        await Catalog(ignoring_case(tmp_path)).contents()
