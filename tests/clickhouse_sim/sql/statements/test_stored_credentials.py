"""No credential of a definition reaches the coordinator or a replica's disk."""

from contextlib import suppress

import pytest

from replica.api.errors import ClickHouseError, NotImplementedInModel
from tests.support.sql_session import SqlSession

DICTIONARY = "CREATE DICTIONARY {} (k UInt64, v String) PRIMARY KEY k LAYOUT(FLAT()) LIFETIME(0) SOURCE"
DEFINITIONS = [
    DICTIONARY + "(MYSQL(HOST 'h.invalid' REPLICA(PASSWORD 'hunter2') PASSWORD hunter2))",
    DICTIONARY + "(HTTP(URL 'http://u:hunter2@h.invalid' HEADERS(HEADER(NAME 'a' VALUE 'hunter2'))))",
    DICTIONARY + "(JDBC(DATASOURCE 'jdbc:mysql://h.invalid/?password=hunter2'))",
    "CREATE TABLE {} (k UInt8) ENGINE = Kafka SETTINGS kafka_sasl_password = 'hunter2'",
    "CREATE TABLE {} (k UInt8) ENGINE = RabbitMQ('amqp://u:hunter2@h.invalid', rabbitmq_password = 'hunter2')",
    "CREATE TABLE {} ENGINE = NATS SETTINGS nats_token = 'hunter2' EMPTY AS SELECT 1 AS k",
]
DISK = "CREATE TABLE {} (k UInt8) ORDER BY k SETTINGS disk = disk(type = 's3', secret_access_key = 'hunter2')"


async def znodes(session, path=""):
    data = [(await session.get(path or "/"))[0] or b""]
    for name in await session.children(path or "/"):
        data += await znodes(session, f"{path}/{name}")
    return data


async def holders(cluster, text):
    files = []
    for image in cluster.world.images.values():
        for path in (entry for name in image.names("") for entry in image.entries_below(name)):
            with suppress(ClickHouseError, OSError):  # a folder
                files.append(image.read(path))
    assert files
    return [data for data in files + await znodes(await cluster.observer()) if text in data]


@pytest.mark.slow
@pytest.mark.parametrize("name", ["t{} ON CLUSTER default", "logged.t{}"], ids=["DDL queue", "Replicated database"])
async def test_the_credentials_of_tables_and_dictionaries_are_not_stored(cluster, name):
    await cluster.start_shards(1, 2)
    sql = SqlSession(cluster.server("r1"))
    await sql("CREATE DATABASE logged ON CLUSTER default ENGINE = Replicated('/logged', '{shard}', '{replica}')")
    for number, definition in enumerate(DEFINITIONS):
        await sql(definition.format(name.format(number)))
    with suppress(ClickHouseError):  # the engine cannot format it for the DDL queue
        await sql(DISK.format(name.format("_disk")))
    with pytest.raises(NotImplementedInModel):
        await sql(f"ALTER TABLE {name.format(3)} MODIFY SETTING kafka_sasl_password = 'hunter2'")
    assert await holders(cluster, b"hunter2") == []


async def test_a_number_in_a_named_collection_is_not_stored(cluster):
    await cluster.start_shards(1, 2)
    await SqlSession(cluster.server("r1"))("CREATE NAMED COLLECTION c ON CLUSTER default AS pin = 7357357, b = -1.5")
    assert await holders(cluster, b"7357357") == []


async def test_the_query_of_a_dictionary_keeps_what_looks_like_a_credential(cluster):
    await cluster.start_shards(1, 2)
    source = "(CLICKHOUSE(PASSWORD 'hunter2' QUERY 'SELECT 1 AS k, ''http://u:kept@h'' AS v'))"
    await SqlSession(cluster.server("r1"))(DICTIONARY.format("d ON CLUSTER default") + source)
    assert await cluster.sql("SELECT v FROM d", "r2") == [("http://u:kept@h",)]
