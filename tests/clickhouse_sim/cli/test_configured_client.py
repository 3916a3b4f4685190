"""`chsim insert` and `chsim sql` follow the same profile of a cluster's configuration."""

from replica.protocol.configured import Configured, UserProfile


def test_a_table_without_a_database_is_in_the_default_database_of_the_user(served_cluster):
    served_cluster.records(
        "sql", "CREATE DATABASE app; CREATE TABLE t (k UInt8) ORDER BY k; CREATE TABLE app.t (k UInt8) ORDER BY k"
    )
    served_cluster.configure(Configured(users={"default": UserProfile(database="app")}))
    for table, rows in (("t", "k\n1\n"), ("default.t", "k\n2\n")):
        assert served_cluster.chsim("insert", table, "-", "--input-format", "csv", stdin=rows).exit_code == 0
    assert served_cluster.records("sql", "SELECT k FROM t") == [{"k": 1}]
    assert served_cluster.records("sql", "SELECT k FROM default.t") == [{"k": 2}]
