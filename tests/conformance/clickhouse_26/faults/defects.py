"""Scripts that reproduce the defects of docs/reference/clickhouse-defects.md, on three replicas.

`scripts/differential --faults --defect NAME` prints one. Each returns what a client saw, for test_defects.py.
"""

from concurrent.futures import ThreadPoolExecutor

from benchmarks.processes import NotMeasured
from tests.conformance.clickhouse_26.faults.clusters import holds_within

# 100 rows in partition 9, so that one unexpected part is too small to keep the table from starting.
_BALLAST = "INSERT INTO {} SELECT 9, 'ballast' FROM numbers(100)"
_DUPLICATES = "SELECT sum(value) FROM system.events WHERE event = 'DuplicatedInsertedBlocks'"
_EVENT_SECONDS = 60


class Script:
    """The tables `t` and `u` in a new database, and steps that print what they do."""

    def __init__(self, cluster, database, say):
        self.cluster, self.database, self.say = cluster, database, say
        self.r1, self.r2, self.r3 = cluster.replicas
        for table in ("t", "u"):
            cluster.create(database, self.definition(table))
            self.r1.query(_BALLAST.format(table), database=database)
        cluster.recover(database)

    def definition(self, table, columns="p UInt16, k String"):
        engine = f"ReplicatedMergeTree('/defects/{self.database}/{table}', '{{replica}}')"
        return f"CREATE TABLE {table} ({columns}) ENGINE = {engine} PARTITION BY p ORDER BY k"

    def run(self, replica, sql):
        """Return the error, which is 0 for success."""
        error = replica.ask(sql, database=self.database, async_insert=0).error
        self.say(f"{replica.name}: {sql} -> {f'error: {error}' if error else 'ok'}")
        return error

    def arm(self, point, fault):
        self.say(f"r1 will get the fault {fault} at its write `{point}`")
        self.r1.arm(point, fault, under=f"/defects/{self.database}/", heal_after=None)

    def recover(self, **options):
        stuck = self.cluster.recover(self.database, ("t", "u"), **options)
        self.say(f"all replicas run, and {f'{stuck} cannot recover' if stuck else 'have caught up'}")
        return stuck

    def rows(self, table):
        """Return the rows of partition 1 on each replica."""
        sql = f"SELECT k FROM {table} WHERE p = 1 ORDER BY k"
        rows = [replica.query(sql, database=self.database).split() for replica in self.cluster.replicas]
        self.say(f"{table} on r1, r2 and r3: {rows}")
        return rows

    def wait_until(self, condition, what):
        if not holds_within(_EVENT_SECONDS, condition):
            raise NotMeasured(f"timed out waiting until {what}")
        self.say(what)


def lost_quorum(script):
    insert = "INSERT INTO t SETTINGS insert_quorum = 2 VALUES (1, 'new')"
    script.arm("commit", "kill-after")
    first = script.run(script.r1, insert)
    duplicates = script.r2.query(_DUPLICATES)
    with ThreadPoolExecutor() as threads:
        retry = threads.submit(script.run, script.r2, insert)
        script.wait_until(lambda: script.r2.query(_DUPLICATES) != duplicates, "the retry on r2 waits for the quorum")
        script.say("the session of r1 expires")
        script.r1.proxy.expire_sessions()
        errors = [first, retry.result()]
    script.recover()
    return {"errors": errors, "t": script.rows("t")}


def half_moved(script):
    script.run(script.r1, "INSERT INTO u VALUES (1, 'new')")
    script.recover()
    script.arm("u.entry", "drop-request")
    error = script.run(script.r1, "ALTER TABLE u MOVE PARTITION 1 TO TABLE t")
    script.recover()
    seen = {"error": error, "t": script.rows("t"), "u": script.rows("u")}
    script.run(script.r1, "ALTER TABLE u DROP PARTITION 1")
    script.recover()
    return {**seen, "u after the repair": script.rows("u")}


def half_altered(script):
    script.run(script.r1, "INSERT INTO t VALUES (1, 'old')")
    script.recover()
    script.arm("apply", "kill-after")
    script.run(script.r1, "ALTER TABLE t ADD COLUMN c UInt8")
    stuck = script.recover(seconds=1)
    script.run(script.r1, "SYSTEM RESTART REPLICA t")
    insert = "INSERT INTO t (p, k) SETTINGS insert_keeper_max_retries = 0 VALUES (2, 'new')"
    seen = {"stuck": stuck, "error of an insert": script.run(script.r1, insert)}
    script.run(script.r1, "DROP TABLE t SYNC")
    script.run(script.r2, "SYSTEM DROP REPLICA 'r1' FROM TABLE t")
    script.run(script.r1, script.definition("t", "p UInt16, k String, c UInt8"))
    return {**seen, "stuck after the repair": script.recover(), "t": script.rows("t")}


def stranded_attach(script):
    attach = "ALTER TABLE t ATTACH PARTITION 1"
    script.run(script.r1, "INSERT INTO t VALUES (1, 'new')")
    script.recover()
    script.run(script.r1, "ALTER TABLE t DETACH PARTITION 1")
    script.recover()
    script.arm("commit", "kill-before")
    first = script.run(script.r1, attach)
    script.recover()
    errors = [first, script.run(script.r1, attach)]
    script.recover()
    names = f"SELECT name FROM system.detached_parts WHERE database = '{script.database}' ORDER BY name"
    detached = script.r1.query(names).split()
    script.say(f"detached on r1: {detached}")
    seen = {"errors": errors, "t": script.rows("t"), "detached": detached}
    script.run(script.r2, attach)
    script.recover()
    return {**seen, "t after the repair": script.rows("t")}


DEFECTS = {
    "lost-quorum": lost_quorum,
    "half-moved": half_moved,
    "half-altered": half_altered,
    "stranded-attach": stranded_attach,
}
