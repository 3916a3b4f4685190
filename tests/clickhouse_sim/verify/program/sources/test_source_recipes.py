"""The recipes of docs/guides/verify.md and a NATS consumer, each as written and with its usual mistake."""

import json
import os
import shutil
import sys
from pathlib import Path
from typing import NamedTuple

import pytest
from click.testing import CliRunner

from clickhouse_sim.cli.main import main
from tests.clickhouse_sim.verify.programs import EXAMPLES, PASSED, finding
from tests.support.paths import ROOT

pytestmark = pytest.mark.slow

IN_GUIDE = ["kafka", "postgres", "redis", "web"]
NATS_FILES = {
    "chsim.toml": """
[verify]
command = ["python", "consumer.py"]
schema = "../schema.sql"
source = "$NATS_URL"
setup = "python publish.py"
redelivery = "4s"
until-idle = 1
isolated = true
restart = true
""",
    "publish.py": """
import asyncio, os
import nats

async def publish():
    name = os.environ["CHSIM_RUN_ID"]
    async with await nats.connect(os.environ["NATS_URL"]) as connection:
        stream = connection.jetstream()
        await stream.add_stream(name=name, subjects=[name])
        await stream.add_consumer(name, durable_name="clickhouse", ack_policy="explicit", ack_wait=2)
        for line in open("../events.jsonl", "rb"):
            await stream.publish(name, line)

asyncio.run(publish())
""",
    "consumer.py": """
import asyncio, json, os
import clickhouse_connect, nats

clickhouse = clickhouse_connect.get_client(dsn=os.environ["CLICKHOUSE_URL"])

def store(messages):
    rows = [tuple(json.loads(message.data).values()) for message in messages]
    clickhouse.insert("events", rows, ["id", "name"], column_type_names=["UInt64", "String"])

async def acknowledge(messages):
    for message in messages:
        await message.ack_sync()

async def consume():
    connection = await nats.connect(os.environ["NATS_URL"])
    subscription = await connection.jetstream().pull_subscribe_bind("clickhouse", os.environ["CHSIM_RUN_ID"])
    while True:
        try:
            messages = await subscription.fetch(3, timeout=0.5)
        except TimeoutError:
            continue
        store(messages); await acknowledge(messages)

asyncio.run(consume())
""",
}


class Recipe(NamedTuple):
    program: str
    rows: int
    source: tuple[str, str] | None  # the variable with its address, and the fixture that starts it
    options: str  # they select faults that show the mistake
    mistake: dict[str, str]  # parts of the program, and their replacements
    cause: str


RECIPES = {
    "kafka": Recipe(
        program="consumer.py",
        rows=9,
        source=("KAFKA_BROKERS", "kafka_brokers"),
        options="--schedule kill-program-in-outage@insert:1 --redelivery 10s",
        mistake={'"enable.auto.commit": False,': "", "consumer.commit(asynchronous=False)": ""},
        cause="not-redelivered",
    ),
    "postgres": Recipe(
        program="outbox.py",
        rows=9,
        source=("POSTGRES_URL", "postgres_dsn"),
        options="--faults kill-program-before-insert,source-lost-reply --position 2",
        mistake={'["POSTGRES_URL"])': '["POSTGRES_URL"], autocommit=True)'},
        cause="not-redelivered",
    ),
    "redis": Recipe(
        program="worker.py",
        rows=9,
        source=("REDIS_URL", "redis_url"),
        options="--schedule kill-program-before-insert@insert:2",
        mistake={"abandoned_entries() or ": ""},
        cause="not-redelivered",
    ),
    "web": Recipe(
        program="service.py",
        rows=3,
        source=None,
        options="--schedule kill-program-before-insert@insert:2",
        mistake={"await asyncio.to_thread(store, event)": "asyncio.create_task(asyncio.to_thread(store, event))"},
        cause="early-response",
    ),
    "nats": Recipe(
        program="consumer.py",
        rows=9,
        source=("NATS_URL", "nats_url"),
        options="--schedule kill-program-before-insert@insert:2",
        mistake={"store(messages); await acknowledge(messages)": "await acknowledge(messages); store(messages)"},
        cause="not-redelivered",
    ),
}


@pytest.fixture
def folder(name, request, tmp_path, monkeypatch):
    """Start the recipe's source, and return a copy of its folder."""
    if source := RECIPES[name].source:
        variable, fixture = source
        monkeypatch.setenv(variable, request.getfixturevalue(fixture))
    monkeypatch.setenv("KAFKA_SESSION_MS", "3000")
    monkeypatch.setenv("PATH", str(Path(sys.executable).parent), prepend=os.pathsep)
    folder = shutil.copytree(EXAMPLES / "sources", tmp_path / "sources") / name
    if name == "nats":
        folder.mkdir()
        for file, text in NATS_FILES.items():
            (folder / file).write_text(text)
    return folder


def verify_recipe(folder, options=""):
    arguments = ["verify", "--config", str(folder / "chsim.toml"), "--format", "json", *options.split()]
    result = CliRunner().invoke(main, arguments, catch_exceptions=False)
    assert result.stdout, result.stderr
    return result


@pytest.mark.parametrize("name", RECIPES)
def test_the_recipe_passes(name, folder):
    recipe = RECIPES[name]
    result = verify_recipe(folder, recipe.options)
    assert finding(result) == PASSED
    report = json.loads(result.stdout)
    assert report["rows"]["default.events"] == recipe.rows
    assert len(report["services"]) == (1 if recipe.source else 0)


@pytest.mark.parametrize("name", RECIPES)
def test_its_usual_mistake_loses_rows(name, folder):
    recipe = RECIPES[name]
    program = folder / recipe.program
    for right, wrong in recipe.mistake.items():
        assert program.read_text().count(right) == 1
        program.write_text(program.read_text().replace(right, wrong))
    assert finding(verify_recipe(folder, recipe.options)) == ("lost", recipe.cause)


@pytest.mark.parametrize("name", ["nats"])
@pytest.mark.parametrize(("engine", "verdict"), [("MergeTree", "duplicated"), ("ReplacingMergeTree", "exactly once")])
def test_a_kill_between_acknowledgements_without_replies_brings_part_of_a_batch_again(name, folder, engine, verdict):
    program, schema = folder / "consumer.py", folder.parent / "schema.sql"
    program.write_text(program.read_text().replace("ack_sync()", "ack()"))
    schema.write_text(schema.read_text().replace("ReplacingMergeTree", engine))
    config = folder / "chsim.toml"
    config.write_text(config.read_text().replace('redelivery = "4s"', ""))  # the lease outlasts --until-idle
    (folder / "publish.py").write_text(NATS_FILES["publish.py"].replace("ack_wait=2", "ack_wait=8"))
    result = verify_recipe(folder, "--schedule kill-program-before-source-request@insert:2+PUB.2")
    assert json.loads(result.stdout)["verdict"] == verdict


@pytest.mark.exhaustive
@pytest.mark.parametrize("name", ["kafka"])
def test_a_client_id_does_not_shorten_the_wait_for_a_session(name, folder, monkeypatch):
    monkeypatch.delenv("KAFKA_SESSION_MS")
    program = folder / "consumer.py"
    program.write_text(program.read_text().replace("CONFIG = {", 'CONFIG = {"client.id": "client",'))
    assert finding(verify_recipe(folder, "--schedule kill-program-before-insert@insert:1")) == PASSED


@pytest.mark.exhaustive
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("name", IN_GUIDE)
def test_the_recipe_passes_its_complete_plan(name, folder):
    result = verify_recipe(folder)
    assert finding(result) == PASSED
    services = json.loads(result.stdout)["services"]
    assert [service["faulted"] for service in services] == ([True] if RECIPES[name].source else [])


@pytest.mark.exhaustive
@pytest.mark.usefixtures("all_long_outages")
@pytest.mark.parametrize("name", ["kafka", "postgres", "redis"])
def test_the_recipe_survives_the_long_outages_of_its_source(name, folder):
    assert finding(verify_recipe(folder, "--faults long-source-outage --jobs 4")) == PASSED


def test_the_guide_links_each_recipe_and_shows_that_of_kafka():
    guide = (ROOT / "docs/guides/verify.md").read_text()
    assert [name for name in IN_GUIDE if f"(../../examples/sources/{name})" not in guide] == []
    assert f"```toml\n{(EXAMPLES / 'sources/kafka/chsim.toml').read_text()}```" in guide
