"""The modules, names, parameters, commands and options of every release still exist."""

import hashlib
import inspect
import pickle
from enum import EnumType
from importlib import import_module
from operator import attrgetter
from unittest.mock import Mock

import click
import pytest

from clickhouse_sim.cli.main import main
from clickhouse_sim.sql.view_select import ViewEngine
from coordinator.api import ANY_VERSION, Check, Session
from coordinator.clients.local_client import LocalCoordinator
from tests.support.paths import DATA
from tests.support.sql_session import SqlSession

# A new release adds its data here, but no list of names or modules. If a released name is missing, restore it in the
# code and leave its list alone.
RECORDS = {
    "123838c-api.txt": "a3c90147535ed77e",
    "123838c-data.tar.gz": "54128b5f4e9c6f71",
    "3412c19-api.txt": "b4293334eab04f60",
    "3412c19-data.tar.gz": "f1ac5e4dc7e5130e",
    "431e004-api.txt": "944dea3b9e5fabad",
    "431e004-data.tar.gz": "ac3baf133aae984f",
    "431e004-modules.txt": "d3bed2a85fded328",
    "6328b15-api.txt": "2b35c33a11bffafb",
    "6328b15-data.tar.gz": "099590e063d93973",
    "9ab3d30-api.txt": "d1a5dee9a3184a81",
    "9ab3d30-data.tar.gz": "48ffa6de6fe28157",
    "9ab3d30-modules.txt": "c4078dc7ac2d15d2",
    "9ab3d30-partition-log.sql": "fcfcb297397c9896",
    "c567d96-api.txt": "49e1cff8109a46a8",
    "c567d96-data.tar.gz": "0a893a51f1de2a63",
    "c567d96-ledger.sql": "6e2d19dac2e761ae",
    "f267a9f-data.tar.gz": "b2b275400f0f0293",
}


def released(kind):
    lines = [
        line.split() for file in (DATA / "released").glob(f"*-{kind}.txt") for line in file.read_text().splitlines()
    ]
    assert lines
    return lines


def options_of(place):
    command = main
    for word in place.split("/")[1:]:
        command = command.get_command(click.Context(command), word)
    return {option for parameter in command.params for option in parameter.opts + parameter.secondary_opts}


def parameters_of(place):
    module, name = place.split(":")
    value = attrgetter(name)(import_module(module))
    if isinstance(value, EnumType):  # recorded as on Python 3.11; later ones show the lookup alone
        value = EnumType.__call__
    try:
        return set(inspect.signature(value).parameters)
    except (TypeError, ValueError):  # a constant or a built-in class
        return set()


def test_no_record_of_a_release_is_shortened_changed_or_removed():
    files = (DATA / "released").iterdir()
    assert {file.name: hashlib.sha256(file.read_bytes()).hexdigest()[:16] for file in files} == RECORDS


def test_released_names_keep_their_parameters_and_options():
    offered = {"cli": options_of, "py": parameters_of}
    missing = {place: gone for kind, place, *words in released("api") if (gone := set(words) - offered[kind](place))}
    assert missing == {}


def test_every_released_module_path_gives_the_current_module():
    for (name,) in released("modules"):
        module = import_module(name)
        assert module is import_module(module.__spec__.name)


def test_a_pickle_with_an_old_module_path_loads():
    assert pickle.loads(b"creplica.part_name\nPartName\n.") is import_module("replica.protocol.part_name").PartName


def test_a_helper_that_only_released_programs_call_still_works():
    with_zones = import_module("clickhouse_sim.formats.native.zones").with_zones
    assert with_zones(b"\x01t\x08DateTime", [("t", "DateTime('UTC')")]) == b"\x01t\x0fDateTime('UTC')"


def test_an_unknown_module_is_still_an_error():
    with pytest.raises(ModuleNotFoundError):
        import_module("replica.no_such_module")


async def test_a_query_engine_with_the_first_signature_runs_views(cluster, monkeypatch):
    class FirstEngine(ViewEngine):
        def select(self, select, source, rows, schema, target):
            return super().select(select, source, rows, schema, target)

    monkeypatch.setattr("tests.support.cluster.ViewEngine", FirstEngine)
    sql = SqlSession((await cluster.start("r1")).server)
    await sql("CREATE TABLE source (k UInt8) ENGINE = MergeTree ORDER BY k")
    await sql("CREATE TABLE target (k UInt8) ENGINE = MergeTree ORDER BY k")
    await sql("CREATE MATERIALIZED VIEW v TO target AS SELECT k FROM source WHERE k > 1")
    await sql("INSERT INTO source VALUES (1), (2)")
    assert await sql("SELECT k FROM target") == "2\n"


@pytest.mark.parametrize("base", [object, Session], ids=["structural", "subclass"])
async def test_a_session_with_the_first_methods_replicates(cluster, monkeypatch, base):
    names = "session_id alive timeout_seconds wait_dead create delete set get get_many exists children multi close"
    forwarded = {name: property(attrgetter(f"inner.{name}")) for name in names.split()}
    first_session, connect = type(base)("FirstSession", (base,), forwarded), LocalCoordinator.connect

    async def connect_first(coordinator):
        session = first_session()
        session.inner = await connect(coordinator)
        return session

    monkeypatch.setattr(LocalCoordinator, "connect", connect_first)
    first, second = await cluster.start("r1"), await cluster.start("r2")
    await cluster.create_table()
    await first.insert()
    await SqlSession(second.server)("SYSTEM SYNC REPLICA t")
    assert await second.count() == 1

    session = second.table().state.writable_session()
    written = Mock(wraps=session._session.inner.multi)
    monkeypatch.setattr(session._session.inner, "multi", written)
    await session.sync("/")
    written.assert_any_call([Check("/", ANY_VERSION)])  # on an ensemble, only a write can replace a sync
