"""A damaged or incomplete cluster.json is refused with the reason."""

import json

import pytest

from clickhouse_sim.cluster.errors import ClusterError
from clickhouse_sim.cluster.folder import ClusterFolder
from clickhouse_sim.cluster.settings import Settings, decode_settings, encode_settings
from replica.storage.parts.versioned_json import NewerFormat
from tests.support.damage import every_damage

SETTINGS = Settings(3, 6.5, 2181, server_settings={"background_pool_size": "2"})


def test_every_bit_flip_and_truncation_is_refused():
    for damaged in every_damage(encode_settings(SETTINGS)):
        with pytest.raises((ValueError, NewerFormat)):
            decode_settings(damaged)


def test_a_file_can_be_reformatted_and_edited():
    record = json.loads(encode_settings(SETTINGS))
    assert decode_settings(json.dumps(record, indent=2, sort_keys=True).encode()) == SETTINGS
    del record["checksum"]
    assert decode_settings(json.dumps({**record, "replicas": 4}).encode()).replicas == 4


@pytest.mark.parametrize(
    ("changes", "reason"),
    [
        ({"backend": "elsewhere", "zookeeper": "zk:1"}, "no HOST:PORT for r1"),
        ({"backend": "elsewhere", "endpoints": {"r1": "r1:1"}}, "coordinator's HOST:PORT"),
        ({"endpoints": {"r1": "r1"}}, "'endpoints' must be"),
        ({"endpoints": None}, "'endpoints' must be"),
        ({"replicas": "3"}, "'replicas' must be"),
        ({"session_timeout": float("nan")}, "'session_timeout' must be"),
        ({"zookeeper": "zk:1", "zookeeper_servers": 3}, "one HOST:PORT for each"),
        ({"backend": []}, "one of process"),
        ({"replica": 1}, "'replica' is unknown"),
    ],
)
def test_a_bad_value_is_named(tmp_path, changes, reason):
    (tmp_path / "cluster.json").write_text(
        json.dumps({"replicas": 1, "session_timeout": 6, "coordinator_port": 1, **changes})
    )
    with pytest.raises(ClusterError, match=reason):
        ClusterFolder(tmp_path).settings()
