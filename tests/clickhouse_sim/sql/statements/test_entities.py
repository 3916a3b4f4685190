"""SQL functions, and the users, roles, grants and workloads that are only stored."""

from contextlib import nullcontext
from unittest.mock import Mock

import pytest

from clickhouse_sim.sql.statements.create.entities import rights_of
from clickhouse_sim.sql.statements.parse import parse_statements
from clickhouse_sim.sql.statements.show.check_grant import CheckGrant, check_grant
from replica.api.commands import from_json, to_json
from replica.api.errors import ClickHouseError, NotImplementedInModel
from replica.api.rows import Scan


async def refusal(cluster, sql):
    with pytest.raises(ClickHouseError) as raised:
        await cluster.sql(sql)
    return raised.value.name


async def lines(cluster, sql):
    return [line for (line,) in await cluster.sql(sql)]


async def test_definitions_keep_the_body_that_a_function_had(cluster):
    await cluster.start("r1", "r2")
    await cluster.sql(
        "CREATE FUNCTION twice AS (x) -> x * 2; CREATE FUNCTION IF NOT EXISTS twice AS (x) -> 0;"
        "CREATE TABLE t (k UInt8, d UInt16 DEFAULT twice(k + 1)) ENGINE = MergeTree ORDER BY k;"
        "CREATE VIEW v AS SELECT twice(d) AS q FROM t; CREATE OR REPLACE FUNCTION twice AS (x) -> x + 100"
    )
    cluster.world.crash("r2", lose_unsynced=True)
    await cluster.start("r2")
    assert await cluster.sql("INSERT INTO t (k) VALUES (1); SELECT q, twice(q) FROM v", "r2") == [(8, 108)]
    await cluster.sql("ALTER TABLE t UPDATE d = twice(d) WHERE 1 SETTINGS mutations_sync = 1", "r2")
    listed = "SELECT name, create_query FROM system.functions WHERE origin = 'SQLUserDefined'"
    assert await cluster.sql(listed) == [("twice", "CREATE FUNCTION twice AS x -> (x + 100)")]
    assert await cluster.sql("DROP FUNCTION twice; DROP FUNCTION IF EXISTS twice; SELECT q FROM v", "r2") == [(208,)]
    assert await cluster.sql("SELECT twice(1)", "r1") == [(101,)]
    assert await refusal(cluster, "DROP FUNCTION twice; SELECT twice(1)") == "UNKNOWN_FUNCTION"


async def test_calls_are_replaced_without_confusing_names(cluster):
    await cluster.start("r1")
    await cluster.sql(
        "CREATE FUNCTION shifted AS (a, n) -> arrayMap(x -> x + n, arrayMap(n -> n * 10, a));"
        "CREATE FUNCTION total AS (n) -> arraySum(shifted([1, 2], n)); CREATE FUNCTION ping AS () -> pong();"
        "CREATE FUNCTION pong AS () -> ping()"
    )
    assert await cluster.sql("SELECT total(x), total(total(x)) FROM (SELECT 1 AS x)") == [(32, 94)]
    assert await cluster.sql("WITH (x -> 5) AS total SELECT total(1)") == [(5,)]
    assert (await cluster.sql("DESCRIBE (SELECT total(1 + 1))"))[0][0] == "total(plus(1, 1))"
    assert (await cluster.sql("CREATE VIEW v AS SELECT total(1); DESCRIBE v"))[0][0].startswith("arraySum(")
    for sql, error in {
        "SELECT ping()": "CANNOT_CREATE_RECURSIVE_FUNCTION",
        "CREATE FUNCTION f AS (x) -> f(x)": "CANNOT_CREATE_RECURSIVE_FUNCTION",
        "CREATE FUNCTION sumIf AS (x) -> x": "FUNCTION_ALREADY_EXISTS",
        "CREATE FUNCTION total AS (x) -> x": "FUNCTION_ALREADY_EXISTS",
        "CREATE FUNCTION f AS (x) -> file(x)": "ACCESS_DENIED",
        "SELECT total()": "NUMBER_OF_ARGUMENTS_DOESNT_MATCH",
    }.items():
        assert await refusal(cluster, sql) == error


async def test_users_and_roles_are_stored_without_passwords(cluster):
    await cluster.start("r1")
    await cluster.sql(
        "CREATE ROLE r, old; CREATE USER 'a-b' ON CLUSTER default IDENTIFIED BY 'sword, TO fish' DEFAULT ROLE r "
        "SETTINGS max_threads = 1; ALTER USER `a-b` HOST LOCAL SETTINGS readonly = 1;"
        " GRANT old TO `a-b` WITH ADMIN OPTION;"
        "ALTER ROLE old RENAME TO new; CREATE NAMED COLLECTION n AS key = 'swordfish', port = 1;"
        "CREATE QUOTA q FOR INTERVAL 1 HOUR MAX queries 5 TO r; CREATE PROFILE p SETTINGS max_threads = 1 TO r"
    )
    cluster.world.crash("r1", lose_unsynced=True)
    await cluster.start("r1")
    assert b"fish" not in (cluster.folder / "r1/metadata/system/.entities.json").read_bytes()
    assert await lines(cluster, "SHOW CREATE USER 'a-b'") == [
        "CREATE USER `a-b` IDENTIFIED WITH sha256_password HOST LOCAL DEFAULT ROLE r SETTINGS readonly = 1"
    ]
    assert await lines(cluster, "SHOW CREATE QUOTA q") == ["CREATE QUOTA q FOR INTERVAL 1 hour MAX queries = 5 TO r"]
    assert await lines(cluster, "SHOW USERS") == ["a-b", "default"]
    assert await lines(cluster, "SHOW GRANTS FOR `a-b`") == [
        "GRANT r TO `a-b`",
        "GRANT new TO `a-b` WITH ADMIN OPTION",
    ]
    granted = "SELECT user_name, granted_role_name, granted_role_is_default FROM system.role_grants"
    assert await cluster.sql(f"DROP ROLE r; {granted}") == [("a-b", "new", 0)]
    assert await refusal(cluster, "CREATE ROLE other, new") == "ACCESS_ENTITY_ALREADY_EXISTS"
    assert await refusal(cluster, "GRANT SELECT ON t TO other") == "UNKNOWN_ROLE"
    assert await refusal(cluster, "DROP USER other") == "UNKNOWN_USER"
    with pytest.raises(ClickHouseError, match="There is no user other"):
        await cluster.sql("SHOW CREATE USER other")


async def test_grants_and_revokes_add_up(cluster):
    await cluster.start("r1")
    await cluster.sql("CREATE USER u")
    for statements, shown in {
        "GRANT INSERT, select ON t TO u": ["GRANT SELECT, INSERT ON default.t TO u"],
        "GRANT SELECT ON d.t TO u; GRANT SELECT ON d.* TO u; REVOKE SELECT(a, b) ON d.t FROM u": [
            "GRANT SELECT ON d.* TO u",
            "REVOKE SELECT(a, b) ON d.t FROM u",
        ],
        "GRANT SELECT, INSERT ON *.* TO u WITH GRANT OPTION; REVOKE GRANT OPTION FOR INSERT ON *.* FROM u": [
            "GRANT INSERT ON *.* TO u",
            "GRANT SELECT ON *.* TO u WITH GRANT OPTION",
        ],
        "GRANT SHOW ON *.* TO u; GRANT UPDATE ON d.t* TO u WITH REPLACE OPTION": ["GRANT ALTER UPDATE ON d.t* TO u"],
        "GRANT TABLE ENGINE ON Kafka TO u": ["GRANT TABLE ENGINE ON Kafka TO u"],
        "GRANT ALL ON d.* TO u; REVOKE ALL ON d.* FROM ALL EXCEPT default": [],
    }.items():
        assert await lines(cluster, f"REVOKE ALL ON *.* FROM u; {statements}; SHOW GRANTS FOR u") == shown
    rows = "SELECT user_name, role_name, access_type FROM system.grants WHERE database = 'd' AND table = 't'"
    assert await cluster.sql(f"GRANT SELECT ON d.t TO u; {rows}") == [("u", None, "SELECT")]


def test_commands_survive_the_wire():
    script = "CREATE ROLE r; ALTER ROLE r RENAME TO s; GRANT SELECT(a) ON t TO s; DROP ROLE s; DROP DICTIONARY d"
    commands = parse_statements(script)
    assert [from_json(to_json(each)) for each in commands] == commands


async def test_a_workload_needs_its_parent(cluster):
    await cluster.start("r1")
    await cluster.sql("CREATE WORKLOAD a; CREATE OR REPLACE WORKLOAD b IN a SETTINGS priority = 5")
    assert await cluster.sql("SELECT parent, create_query FROM system.workloads WHERE name = 'b'") == [
        ("a", "CREATE WORKLOAD b IN a SETTINGS priority = 5")
    ]
    assert await refusal(cluster, "DROP WORKLOAD a") == "BAD_ARGUMENTS"
    await cluster.sql("DROP WORKLOAD b; DROP WORKLOAD a; CREATE RESOURCE r (WRITE DISK d)")
    await cluster.sql("DROP ROW POLICY IF EXISTS p ON t")


@pytest.mark.parametrize(
    ("sql", "name"),
    [
        ("CREATE ROW POLICY p ON t USING 0 TO ALL", "ROW POLICY"),
        ("CREATE MASKING POLICY p ON t UPDATE a = 1 TO ALL", "MASKING POLICY"),
        ("CREATE USER u SETTINGS max_threads = 1, final = 1", "Setting final"),
        ("ALTER PROFILE default SETTINGS insert_deduplicate = 0", "Setting insert_deduplicate"),
        ("ALTER USER default ADD SETTINGS final = 1", "ALTER USER ADD"),
        ("CREATE USER u DEFAULT DATABASE d", "DEFAULT DATABASE"),
    ],
)
async def test_what_would_change_results_is_refused_by_name(cluster, sql, name):
    await cluster.start("r1")
    with pytest.raises(NotImplementedInModel, match=name):
        await cluster.sql(sql)


@pytest.mark.parametrize(
    ("user", "rights", "is_granted"),
    [
        ("default", "ALL ON *.*", True),
        ("undeclared", "DROP TABLE ON d.t", True),
        ("loader", "SELECT ON d.t, INSERT(k) ON d.t", True),
        ("loader", "SELECT(k) ON d.secret", False),
        ("loader", "SELECT ON d.*", False),
        ("loader", "INSERT ON d.t", False),
        ("loader", "ALTER UPDATE ON d.tmp_1", True),
        ("loader", "TRUNCATE ON d.t", False),
    ],
)
async def test_check_grant_confirms_only_what_was_granted(cluster, user, rights, is_granted):
    await cluster.start("r1")
    await cluster.sql(
        "CREATE USER loader; CREATE ROLE reader, team, unused; GRANT reader TO team; GRANT team, unused TO loader;"
        "GRANT SELECT ON d.* TO reader; REVOKE SELECT ON d.secret FROM reader; GRANT TRUNCATE ON *.* TO unused;"
        "GRANT INSERT(k) ON d.t, ALTER ON d.tmp* TO loader; SET DEFAULT ROLE team TO loader"
    )
    statement = CheckGrant(user, rights_of(f"GRANT {rights} TO nobody", "default"))
    declared = {
        name: await cluster.server("r1").scan(Scan("system", name)) for name in ("declarations", "role_grants")
    }
    with nullcontext() if is_granted else pytest.raises(NotImplementedInModel, match="CHECK GRANT"):
        assert check_grant(statement, Mock(scan=lambda request: declared[request.table])).rows == ((1,),)
    assert await cluster.sql(f"CHECK GRANT {rights}") == [(1,)]
