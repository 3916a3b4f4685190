"""What `up` leaves of containers, networks and volumes where it cannot go through, and whose it leaves alone."""

from __future__ import annotations

from pathlib import Path

import docker
import pytest
from click.testing import CliRunner, Result

from clickhouse_sim.cli.main import main
from clickhouse_sim.cluster.folder import ClusterFolder
from tests.support.fake_engine import FakeEngine

OTHERS = ["another", "another", "another"]


@pytest.fixture
def engine(monkeypatch: pytest.MonkeyPatch) -> FakeEngine:
    """One that somebody else uses as well."""
    engine = FakeEngine()
    for kind in engine.kinds.values():
        kind.create(name="another", labels={"chsim.cluster": "another"})
    monkeypatch.setattr(docker, "from_env", lambda **_: engine)
    return engine


@pytest.fixture
def folder(tmp_path: Path) -> ClusterFolder:
    return ClusterFolder(tmp_path / "cluster")


def chsim(folder: ClusterFolder, *arguments: str) -> Result:
    return CliRunner().invoke(main, [*arguments, "--dir", str(folder.root)])


def up(folder: ClusterFolder) -> Result:
    return chsim(folder, "up", "--backend", "docker", "--replicas", "2")


def test_down_removes_what_up_made(engine: FakeEngine, folder: ClusterFolder) -> None:
    assert up(folder).exit_code == 0
    members = [f"{folder.project}-{member}" for member in ("coordinator", "r1", "r2")]
    assert engine.containers.names == ["another", *members]
    assert engine.networks.names == ["another", folder.project]
    assert chsim(folder, "down").exit_code == 0
    assert engine.volumes.names == ["another", *members], "the data stay"
    assert engine.containers.names == engine.networks.names == ["another"]
    assert chsim(folder, "down", "--volumes").exit_code == 0
    assert engine.names == OTHERS


def test_a_replica_that_is_refused_takes_the_others_along(engine: FakeEngine, folder: ClusterFolder) -> None:
    """One of the others ends by itself at that moment."""
    engine.containers.without_space = {f"{folder.project}-r2"}
    engine.containers.ending = {f"{folder.project}-r1"}
    result = up(folder)
    assert (result.exit_code, result.stderr) == (
        1,
        "Error: the Docker engine rejected the request: no space left on device\n",
    )
    assert engine.names == OTHERS
    assert not folder.has_cluster()


def test_a_failure_later_leaves_the_data(engine: FakeEngine, folder: ClusterFolder) -> None:
    up(folder)
    chsim(folder, "down")
    engine.containers.without_space = {f"{folder.project}-r2"}
    assert up(folder).exit_code == 1
    assert engine.containers.names == engine.networks.names == ["another"]
    assert len(engine.volumes.names) == 4
    engine.containers.without_space = set()
    assert up(folder).exit_code == 0


@pytest.mark.parametrize("labels", [{}, {"chsim.cluster": "another"}])
@pytest.mark.parametrize(
    ("kind", "name", "remedy"),
    [
        ("container", "-r2", "docker rm --force"),
        ("network", "", "docker network rm"),
        ("volume", "-coordinator", "docker volume rm"),
    ],
)
def test_a_name_that_others_have_is_left_to_them(
    engine: FakeEngine, folder: ClusterFolder, kind: str, name: str, remedy: str, labels: dict[str, str]
) -> None:
    taken = folder.project + name
    engine.kinds[kind].create(name=taken, labels=labels)
    before = engine.names
    result = up(folder)
    assert result.exit_code == 69
    assert result.stderr == (
        f"Error: the Docker engine has a {kind} {taken} that does not belong to this cluster, so nothing was"
        f" started: choose another directory with --dir, or remove it: {remedy} {taken}\n"
    )
    assert engine.names == before
    assert sum(each.made for each in engine.kinds.values()) == len(before), "it was not begun with"
    assert not folder.has_cluster()


def test_a_longer_name_is_another(engine: FakeEngine, folder: ClusterFolder) -> None:
    engine.volumes.create(name=f"{folder.project}-r10")
    assert up(folder).exit_code == 0


def test_a_volume_of_others_is_not_taken_by_start_either(engine: FakeEngine, folder: ClusterFolder) -> None:
    up(folder)
    chsim(folder, "down")
    chsim(folder, "start", "coordinator")
    (volume,) = (each for each in engine.volumes.things if each.name == f"{folder.project}-r1")
    volume.labels = {}
    before = engine.names
    result = chsim(folder, "start", "r1")
    assert result.exit_code == 69
    assert "does not belong to this cluster" in result.stderr
    assert engine.names == before


def test_what_a_forgotten_cluster_left_is_not_taken_over(engine: FakeEngine, folder: ClusterFolder) -> None:
    up(folder)
    folder.forget_cluster()
    before = engine.names
    result = up(folder)
    assert result.exit_code == 69
    assert "of an earlier cluster in" in result.stderr
    members = [f"{folder.project}-{member}" for member in ("coordinator", "r1", "r2")]
    assert result.stderr.rstrip().endswith(
        f"or remove them: docker rm --force {' '.join(members)}; docker network rm {folder.project};"
        f" docker volume rm {' '.join(members)}"
    )
    assert engine.names == before
