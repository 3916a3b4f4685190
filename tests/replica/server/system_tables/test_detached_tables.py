"""system.detached_tables."""

from replica.api.rows import Scan


async def test_a_table_is_listed_while_it_is_detached(cluster):
    async def listed():
        rows = (await cluster.server("r1").scan(Scan("system", "detached_tables"))).to_pylist()
        return [(row["table"], row["metadata_path"], row["is_permanently"]) for row in rows]

    await cluster.start("r1")
    await cluster.create_table()
    await cluster.sql("DETACH TABLE t PERMANENTLY")
    assert await listed() == [("t", "metadata/default/t.json", 1)]
    await cluster.stop("r1")
    await cluster.start("r1")
    assert await listed() == [("t", "metadata/default/t.json", 1)]
    await cluster.sql("ATTACH TABLE t")
    assert await listed() == []
    await cluster.sql("DETACH TABLE t")
    assert await listed() == [("t", "metadata/default/t.json", 0)]
