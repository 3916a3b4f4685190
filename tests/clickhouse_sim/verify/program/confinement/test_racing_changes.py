"""Runs that create and remove one name at once are not refused, and leave nothing behind."""

import os
from contextlib import closing

import pytest

from clickhouse_sim.verify.program.confinement.files import originals as module
from clickhouse_sim.verify.program.confinement.files.changes import Change, Kind

FLAGS = os.O_WRONLY | os.O_CREAT | os.O_TRUNC


@pytest.mark.parametrize("race", ["removed while it is saved", "still open in the first run"])
def test_a_file_whose_removal_is_under_way_can_be_opened(tmp_path, monkeypatch, race):
    path = str(tmp_path / "failed")
    with closing(module.Originals(lambda path: True)) as originals:
        originals.save(Change(Kind.WRITE, path, FLAGS))
        with open(path, "w") as first:
            originals.save(Change(Kind.REMOVE, path))
            if race == "removed while it is saved":
                first.close()
                copy_file = module.copy_file
                monkeypatch.setattr(module, "copy_file", lambda *paths: (os.unlink(path), copy_file(*paths)))
            originals.save(Change(Kind.WRITE, path, FLAGS))
            os.close(os.open(path, FLAGS))
        assert (originals.restore(), os.path.exists(path)) == ([], False)
