"""The statements that `costs` and `kinds` time. Each round runs them in order, in a new database named DB."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass

_SYNC = "SETTINGS mutations_sync = 2, alter_sync = 2"
_INSERT = "SETTINGS async_insert = 0, max_partitions_per_insert_block = 0"


@dataclass(frozen=True, slots=True)
class Step:
    """Statements that are timed together, unless `what` is empty. With `everywhere`, each replica runs them."""

    what: str
    statements: tuple[str, ...]
    target: float | None = None
    everywhere: bool = False


def _step(what: str, *statements: str, target: float | None = None) -> Step:
    return Step(what, statements, target)


def _create(table: str, columns: str, keys: str, engine: str = "", what: str = "") -> Step:
    replicated = f"Replicated{engine}MergeTree('/bench/DB/{table}', '{{replica}}')"
    return Step(what, (f"CREATE TABLE DB.{table} ({columns}) ENGINE = {replicated} {keys}",), everywhere=True)


def _fill(table: str, select: str, what: str = "") -> Iterator[Step]:
    yield _step(what, f"INSERT INTO DB.{table} {_INSERT} {select}")
    yield Step("", (f"SYSTEM SYNC REPLICA DB.{table}",), everywhere=True)


def cost_steps(rows: int, partitions: int) -> Iterator[Step]:
    """Work that touches a small share of a table."""
    columns = "id UInt64, at DateTime, user String, kind LowCardinality(String), amount Float64, note String"
    source = (
        "SELECT number, toDateTime('2024-01-01') + number * 7, concat('user', toString(cityHash64(number) % 50000)), "
        "['view', 'click', 'buy'][1 + number % 3], cityHash64(number, 1) % 100000 / 4, hex(cityHash64(number, 2)) "
        "FROM numbers({})"
    )
    yield _create("wide", columns, "ORDER BY id")
    yield from _fill("wide", source.format(rows))
    yield _step("first GROUP BY", "SELECT kind, sum(amount) FROM DB.wide GROUP BY kind ORDER BY kind", target=20)
    update = f"ALTER TABLE DB.wide UPDATE amount = amount + 1 WHERE id % 10 = 0 {_SYNC}"
    yield _step("UPDATE of one column", update, target=3)
    yield _step("DELETE of one row", "DELETE FROM DB.wide WHERE id = 77", target=4)
    yield _step("DROP COLUMN", f"ALTER TABLE DB.wide DROP COLUMN note {_SYNC}", target=3)
    yield _create("versions", columns, "ORDER BY id", "Replacing")
    yield from _fill("versions", source.format(rows * 3 // 10))
    yield from _fill("versions", source.format(1000))
    yield _step("Replacing merge", f"OPTIMIZE TABLE DB.versions FINAL {_SYNC}", target=4)
    yield _create("days", "id UInt64, p UInt16", "PARTITION BY p ORDER BY id")
    yield from _fill("days", f"SELECT number, number % {partitions} FROM numbers(10000)")
    yield _step("first SELECT of one partition", "SELECT sum(id) FROM DB.days WHERE p = 1", target=10)
    for what, where in (("its partition", "WHERE p = {}"), ("all partitions", "")):
        select = f"SELECT sum(id) FROM DB.days {where}"
        yield _step("", select.format(0))
        loop = [
            (f"INSERT INTO DB.days {_INSERT} VALUES ({n + len(where)}, {n})", select.format(n)) for n in range(10)
        ]
        yield _step(f"insert, then SELECT of {what}", *(each for pair in loop for each in pair), target=3)


def kind_steps(rows: int) -> Iterator[Step]:
    """One of each kind of statement, on a table of twelve monthly partitions."""
    columns = (
        "day Date, shop UInt32, sku String, price Decimal(12, 2), tags Array(String), coupon Nullable(String), "
        "seen DateTime64(3)"
    )
    keys = "PARTITION BY toYYYYMM(day) ORDER BY (shop, day, sku)"
    source = (
        "SELECT toDate('2023-01-01') + number % 365, intHash32(number) % 300, hex(intHash64(number)), number % 9000, "
        "[toString(number % 7), 'sale'], if(number % 9 = 0, 'SAVE', NULL), toDateTime64('2023-01-01', 3) + number "
        f"FROM numbers({rows})"
    )
    row = "('2023-03-03', 1, 'a', 1.5, ['x'], NULL, '2023-03-03 10:00:00.000')"
    yield _create("sales", columns, keys, what="CREATE TABLE")
    yield _create("copy", columns, keys)
    yield _create("totals", "shop UInt32, price Decimal(38, 2)", "ORDER BY shop", "Summing")
    view = "CREATE MATERIALIZED VIEW DB.sums TO DB.totals AS SELECT shop, sum(price) AS price FROM DB.copy GROUP BY 1"
    yield Step("CREATE MATERIALIZED VIEW", (view,), everywhere=True)
    yield from _fill("sales", source, "INSERT SELECT from numbers")
    yield from _fill("sales", f"VALUES {row}", "INSERT VALUES")
    for what, select in {
        "count()": "count() FROM DB.sales",
        "one month": "sum(price) FROM DB.sales WHERE day BETWEEN '2023-05-01' AND '2023-05-31'",
        "GROUP BY": "shop, sum(price) FROM DB.sales GROUP BY shop ORDER BY shop",
        "one key, all columns": "* FROM DB.sales WHERE shop = 7 AND day = '2023-08-08' ORDER BY sku",
        "a JOIN": "count() FROM DB.sales AS a JOIN DB.sales AS b ON a.sku = b.sku WHERE a.shop < 30",
        "all rows": "day, shop, sku, price FROM DB.sales ORDER BY shop, day, sku",
        "system.parts": "sum(rows) FROM system.parts WHERE database = 'DB' AND active",
        "system.replicas": "sum(is_readonly) FROM system.replicas WHERE database = 'DB'",
    }.items():
        yield _step(f"SELECT of {what}", f"SELECT {select}")
    yield _step("DESCRIBE, SHOW, EXISTS", "DESCRIBE DB.sales", "SHOW TABLES FROM DB", "EXISTS DB.sales")
    yield from _fill("copy", "SELECT * FROM DB.sales", "INSERT SELECT through a view")
    yield _step("SELECT FINAL", "SELECT sum(price) FROM DB.totals FINAL")
    for what, action in {
        "UPDATE": "UPDATE price = 0 WHERE shop = 5",
        "DELETE": "DELETE WHERE shop = 6",
        "ADD COLUMN": "ADD COLUMN net Decimal(12, 2) DEFAULT price / 2",
        "MATERIALIZE COLUMN": "MATERIALIZE COLUMN net",
        "MODIFY COLUMN": "MODIFY COLUMN price Decimal(18, 2)",
        "RENAME COLUMN": "RENAME COLUMN coupon TO voucher",
        "DROP COLUMN": "DROP COLUMN seen",
    }.items():
        yield _step(f"ALTER {what}", f"ALTER TABLE DB.sales {action} {_SYNC}")
    yield _step("lightweight DELETE", "DELETE FROM DB.sales WHERE shop = 8")
    yield _step("SELECT after mutations", "SELECT sum(net), count(voucher) FROM DB.sales")
    yield _step("OPTIMIZE FINAL", f"OPTIMIZE TABLE DB.sales FINAL {_SYNC}")
    yield _step("OPTIMIZE DEDUPLICATE", f"OPTIMIZE TABLE DB.copy FINAL DEDUPLICATE {_SYNC}")
    yield _step("CHECK TABLE", "CHECK TABLE DB.copy")
    yield _create("stage", columns, keys)
    yield _step("REPLACE PARTITION", f"ALTER TABLE DB.stage REPLACE PARTITION 202304 FROM DB.copy {_SYNC}")
    yield _step("MOVE PARTITION", f"ALTER TABLE DB.copy MOVE PARTITION 202305 TO TABLE DB.stage {_SYNC}")
    yield _step("DETACH PARTITION", f"ALTER TABLE DB.copy DETACH PARTITION 202306 {_SYNC}")
    yield _step("ATTACH PARTITION", f"ALTER TABLE DB.copy ATTACH PARTITION 202306 {_SYNC}")
    yield _step("DROP PARTITION", f"ALTER TABLE DB.copy DROP PARTITION 202307 {_SYNC}")
    yield _step("MODIFY TTL", f"ALTER TABLE DB.stage MODIFY TTL day + INTERVAL 50 YEAR {_SYNC}")
    yield _step("SYSTEM RESTART REPLICA", "SYSTEM RESTART REPLICA DB.sales")
    yield Step("EXCHANGE TABLES", ("EXCHANGE TABLES DB.stage AND DB.sales",), everywhere=True)
    yield _step("TRUNCATE", f"TRUNCATE TABLE DB.copy {_SYNC}")
    yield Step("DROP TABLE", ("DROP TABLE DB.stage SYNC",), everywhere=True)
