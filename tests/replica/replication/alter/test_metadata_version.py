"""A replica bases its ALTERs on the metadata_version znode that it found at startup."""

import pytest

from replica.api.errors import CannotAssignAlter
from tests.support.cluster import ROOT

VERSION = f"{ROOT}/replicas/r2/metadata_version"


async def restarted_with(cluster, version, *, misses_the_alters=0):
    await cluster.start("r1", "r2")
    await cluster.create_table()
    session = await cluster.observer()
    for number, name in enumerate("ab"):
        if number == 2 - misses_the_alters:
            await cluster.stop("r2")
        await cluster.sql(f"ALTER TABLE t ADD COLUMN {name} UInt8", "r1")
        await cluster.settled()
    if not misses_the_alters:
        await cluster.stop("r2")
    await session.set(f"{ROOT}/replicas/r2/log_pointer", b"2")
    await session.set(VERSION, version)
    await cluster.start("r2")
    await cluster.writable()
    return (await session.get(VERSION))[0]


async def test_zero_is_corrected(cluster):
    assert await restarted_with(cluster, b"0") == b"2"
    await cluster.sql("ALTER TABLE t ADD COLUMN c UInt8", "r2")
    assert cluster.state("r2").definition.metadata_version == 3


async def test_zero_stays_if_an_alter_was_missed(cluster):
    assert await restarted_with(cluster, b"0", misses_the_alters=1) == b"0"
    with pytest.raises(CannotAssignAlter):
        await cluster.sql("ALTER TABLE t ADD COLUMN c UInt8", "r2")


@pytest.mark.parametrize("repair", ["restart", "ALTER elsewhere"])
async def test_another_version_refuses_alters_until_it_is_repaired(cluster, repair):
    assert await restarted_with(cluster, b"1") == b"1"
    await (await cluster.observer()).set(VERSION, b"2")  # not read before the next start
    with pytest.raises(CannotAssignAlter, match="started with 1"):
        await cluster.sql("ALTER TABLE t ADD COLUMN c UInt8", "r2")
    if repair == "restart":
        await cluster.sql("SYSTEM RESTART REPLICA t", "r2")
    else:
        await cluster.sql("ALTER TABLE t ADD COLUMN d UInt8", "r1")
    await cluster.settled()
    await cluster.sql("ALTER TABLE t ADD COLUMN c UInt8", "r2")
    assert "c" in cluster.state("r2").structure.schema.names
