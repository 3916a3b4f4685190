"""Replicas of a running Replicated database get stuck. Each remedy is executed, and rehearsed from a file."""

import json
import uuid
from functools import cache

import pytest

from clickhouse_sim.inspector.diagnosis.remedies.templates import KINDS
from clickhouse_sim.inspector.sources.capture import Detail, capture
from clickhouse_sim.inspector.sources.snapshot_file import load, save
from clickhouse_sim.simulation.scenarios.sql import in_greenlet, start_ddl_workers, wait
from replica.api.errors import ClickHouseError
from tests.support.cluster import _Servers, play
from tests.support.incidents.site import ModelSite
from tests.support.inspected import chsim, records

pytestmark = pytest.mark.slow

NO_RECOVERY = "max_retries_before_automatic_recovery = 0"
DROP_REPLICA = "SYSTEM DROP DATABASE REPLICA '01|r2' FROM DATABASE d"
REJOIN = "DROP DATABASE d SYNC; CREATE DATABASE d ENGINE = Replicated('/any/where')"


class Site(ModelSite):
    def join(self, name, settings="", database="d"):
        self.start(name)
        wait(start_ddl_workers(self.cluster.world, lambda name: _Servers(self.cluster, name), uuid.uuid4))
        self.sql(
            name, f"CREATE DATABASE {database} ENGINE = Replicated('/any/where') {settings and 'SETTINGS'} {settings}"
        )

    def ddl(self, text):
        self.sql("r1", text, distributed_ddl_task_timeout=0, alter_sync=0)

    def fill(self, settings="", *, own_rows=False):
        self.join("r1", settings)
        self.join("r2", settings)
        self.sql(
            "r1",
            "CREATE TABLE d.t (k Int8) ENGINE = ReplicatedMergeTree ORDER BY k; INSERT INTO d.t VALUES (1);"
            "CREATE TABLE d.m (k Int8) ENGINE = MergeTree ORDER BY k COMMENT 'hunter2';"
            "CREATE TABLE d.a ENGINE = Alias(d, t);"
            "CREATE MATERIALIZED VIEW d.v ENGINE = ReplicatedMergeTree ORDER BY k AS SELECT k FROM d.t",
        )
        if own_rows:
            self.sql("r2", "INSERT INTO d.m VALUES (7)")
        self.settle()

    def found(self):
        return [finding for finding in self.diagnosis().findings() if finding.kind.startswith("database-")]

    def expect(self, *kinds):
        self.until(lambda: tuple(finding.kind for finding in self.found()) == kinds, lambda: str(self.found()))

    def everything(self):
        snapshot = self.with_session(lambda session: capture(session, "", Detail.EVERYTHING))
        snapshot.time, snapshot.servers = self.now(), self.reports()
        return snapshot


def down(site, settings="", **options):
    site.fill(settings, **options)
    site.stop("r2")
    site.ddl("ALTER TABLE d.m ADD COLUMN a Int8; ALTER TABLE d.t ADD COLUMN a Int8; RENAME TABLE d.v TO d.w")


def lost(site, **options):
    down(site, "logs_to_keep = 1", **options)


def refused(site, **options):
    down(site, "logs_to_keep = 1, max_broken_tables_ratio = 0", **options)
    site.start("r2")


def dropped(site, **options):
    down(site, **options)
    site.sql("r1", DROP_REPLICA)
    site.start("r2")


def unfetched(site):
    dropped(site)
    site.settle()
    site.sql("r1", "SYSTEM STOP FETCHES d.t")
    site.sql("r2", "INSERT INTO d.t (k) VALUES (2)")


def keeper_lost(site):
    """r2 has missed a table. Restoring it first would set that table aside on r1."""
    site.fill()
    site.stop("r2")
    site.ddl("CREATE TABLE d.newer (k Int8) ENGINE = MergeTree ORDER BY k")
    site.delete_znode("/any")
    site.start("r2")
    site.sleep(60)


def attach(site):
    site.fill()
    site.sql("r1", "DETACH TABLE d.m PERMANENTLY")
    site.join("r3", NO_RECOVERY)
    site.ddl("ATTACH TABLE d.m")


def attach_and_truncate(site):
    attach(site)
    site.ddl("TRUNCATE TABLE d.m")


# The builder, the kind, whether the remedy is the alternative, and the verdict on the proposed steps.
CASES = {
    "down": (down, "database-replica-inactive", False, "inconclusive"),
    "gone": (down, "database-replica-inactive", True, None),
    "lost": (lost, "database-replica-lost", False, "no-verdict"),
    "lost and gone": (lost, "database-replica-lost", True, None),
    "attach": (attach, "database-entry-failing", True, "inconclusive"),
    "truncate": (attach_and_truncate, "database-entry-failing", True, "no-verdict"),
    "refused": (refused, "database-recovery-failing", True, "inconclusive"),
    "refused with rows": (lambda site: refused(site, own_rows=True), "database-recovery-failing", True, "no-verdict"),
    "dropped": (dropped, "database-replica-dropped", False, "cured"),
    "dropped with rows": (unfetched, "database-replica-dropped", False, "cured"),
    "Keeper lost": (keeper_lost, "database-replica-dropped", True, None),
}


def on_site(test):
    return play(lambda cluster: in_greenlet(lambda: test(Site(cluster))))


@cache
def executed(case):
    """Execute the remedy, and return the snapshot from before it."""
    build, kind, is_alternative, _ = CASES[case]

    def test(site):
        build(site)
        site.expect(*[kind] * (2 if case == "Keeper lost" else 1))
        if case != "dropped with rows":
            site.settle()
        snapshot, finding = site.everything(), site.found()[0]
        assert bool(finding.steps) == (not is_alternative or "gone" in case)
        site.execute(finding.alternatives[0].steps if is_alternative else finding.steps)
        site.expect()
        site.sql("r1", "SYSTEM START FETCHES d.t; CREATE VIEW d.later AS SELECT k FROM d.t WHERE k = 1")
        for name in site.running:
            site.until(lambda name=name: site.sql(name, "SELECT * FROM d.later") == [(1,)], "the rows")
        return snapshot

    return on_site(test)


@pytest.fixture
def file(tmp_path):
    return tmp_path / "snapshot"


def rehearsed(file, *options):
    result = chsim("rehearse", "--snapshot", file, "--seeds", 1, "--format", "json", *options)
    report = json.loads(result.stdout)
    assert report["exit_code"] == result.exit_code
    return report


@pytest.mark.parametrize("case", CASES)
def test_remedy(case, file):
    save(executed(case), file)
    assert "hunter2" not in file.read_text()
    _, kind, _, verdict = CASES[case]
    chsim("snapshot", "d", "--snapshot", file, "-o", file)
    assert kind in [row["cause"] for row in records("why", "d", "--snapshot", file)]
    if verdict:
        report = rehearsed(file)
        assert (report["verdict"], report["is_reproduced"]) == (verdict, True), report["reasons"]


def test_every_remedy_is_executed():
    remedies = {
        (kind, "when" in remedy)
        for kind, keys in KINDS.items()
        for remedy in (keys, *keys.get("alternatives", ()))
        if kind.startswith("database-") and "steps" in remedy
    }
    assert remedies == {case[1:3] for case in CASES.values()}


@pytest.mark.parametrize(
    ("case", "options", "verdict", "tables"),
    [
        ("down", ["--confirm", "table-at-start"], "cured", []),
        ("down", ["--sql", f"{DROP_REPLICA}; SYSTEM DROP REPLICA 'r2' FROM DATABASE d"], "no-verdict", []),
        ("refused with rows", ["--sql", REJOIN], "rows-lost-or-duplicated", ["m"]),
        ("dropped with rows", ["--sql", REJOIN], "rows-lost-or-duplicated", ["t"]),
        ("dropped", ["--sql", f"{REJOIN}; DROP TABLE d.t"], "rows-lost-or-duplicated", ["t", "t"]),
        ("dropped", ["--sql", REJOIN.replace("where", "other")], "not-cured", []),
        ("dropped", ["--sql", f"{REJOIN}; TRUNCATE TABLE d.t"], "no-verdict", []),
        ("dropped", ["--sql", f"{REJOIN}; DROP DATABASE IF EXISTS other"], "no-verdict", []),
        ("attach", ["--sql", "SYSTEM SYNC DATABASE REPLICA d"], "not-cured", []),
        ("truncate", ["--sql", REJOIN], "no-verdict", []),
    ],
)
def test_rehearsed_statements(file, case, options, verdict, tables):
    save(executed(case), file)
    report = rehearsed(file, "/any/where", *options)
    assert report["verdict"] == verdict, report
    assert [rows["table"] for rows in report["with_intervention"]["lost"]] == tables


def test_a_cause_outside_the_snapshot_gets_no_steps_and_no_verdict(file):
    save(executed("attach"), file)
    snapshot = load(file)
    snapshot.servers[-1].rows["database_replicas"][0]["zookeeper_exception"] = "Code: 243. No space"
    save(snapshot, file)
    found = [row for row in records("check", "--snapshot", file) if row["kind"] == "database-entry-failing"]
    assert [row["steps"] for row in found] == [[]]
    assert "cannot reproduce" in rehearsed(file, "--sql", REJOIN)["reasons"][0]
    snapshot.servers = []
    save(snapshot, file)
    assert "--clickhouse" in rehearsed(file, "--sql", REJOIN, "--stuck-after", 0)["reasons"][0]


def test_rows_that_recovery_sets_aside_are_reported():
    def test(site):
        lost(site, own_rows=True)
        site.start("r2")
        site.expect("database-tables-set-aside")
        [(name,)] = site.sql("r2", "SHOW TABLES FROM d_broken_tables")
        assert name in site.found()[0].evidence
        site.sql("r2", f"INSERT INTO d.m (k) SELECT k FROM d_broken_tables.{name}; DROP TABLE d_broken_tables.{name}")
        site.expect()

    on_site(test)


def test_an_alter_that_a_whole_shard_skipped_is_reported():
    def test(site):
        wait(site.cluster.start_shards(2, 1))
        lost(site)
        site.ddl("RENAME TABLE d.w TO d.v; RENAME TABLE d.v TO d.w")  # these trim the ALTER from the log
        site.start("r2")
        site.expect("database-shards-differ")
        site.sql("r1", "ALTER TABLE d.t ADD COLUMN IF NOT EXISTS a Int8")
        site.until(lambda: len(site.sql("r2", "DESCRIBE d.t")) == 2, "the column")
        site.stuck_after = 0
        site.expect()

    on_site(test)


def test_a_healthy_database_is_clean_by_each_of_its_names(file):
    def test(site):
        site.fill("logs_to_keep = 2")
        for _ in range(4):
            with pytest.raises(ClickHouseError):
                site.ddl("DROP TABLE d.absent")
        site.join("r3", database="e")
        site.sql("r2", "DROP DATABASE d SYNC")
        site.settle()
        assert [(found.kind, found.replica) for found in site.diagnosis().root_causes()] == [("table-missing", "r2")]
        site.stop("r2")
        return site.everything()

    save(snapshot := on_site(test), file)
    for scope in ("", "d", "`e`", "/any"):
        result = chsim("check", scope, "--snapshot", file, "--stuck-after", 0)
        assert (result.exit_code, result.stdout, "1 Replicated database" in result.stderr) == (0, "", True)
    assert "not stalled" in rehearsed(file, "d")["reasons"][0]
    assert "d.m" not in chsim("snapshot", "d.t", "--snapshot", file, "-o", "-").stdout
    snapshot.servers[0].unread["database_replicas"] = "Not enough privileges"
    save(snapshot, file)
    assert chsim("check", "--snapshot", file).exit_code == 3


def test_a_mutation_that_fails_on_one_server_is_reported():
    def test(site):
        site.fill(own_rows=True)
        site.ddl("ALTER TABLE d.m DELETE WHERE throwIf(k = 7)")
        site.expect("database-mutation-failing")
        assert site.found()[0].replica == "01|r2"
        site.sql("r2", "KILL MUTATION WHERE table = 'm'")
        site.expect()
        site.sleep(10)
        assert [finding.kind for finding in site.diagnosis().findings()] == ["table-not-replicated"]

    on_site(test)


def test_no_remedy_detaches_a_table_on_every_server():
    def test(site):
        down(site)
        site.sql("r1", "SYSTEM DROP REPLICA 'r2' FROM TABLE d.t")
        site.start("r2")
        return next(finding for finding in site.diagnosis().findings() if finding.kind == "znodes-missing")

    finding = on_site(test)
    assert "RESTORE REPLICA" in finding.remedy
    assert "DETACH" not in finding.remedy


def test_detached_parts_that_were_set_aside_are_reported():
    def test(site):
        site.fill("logs_to_keep = 1", own_rows=True)
        site.sql("r2", "ALTER TABLE d.m DETACH PARTITION tuple()")
        site.stop("r2")
        site.ddl("RENAME TABLE d.m TO d.n; RENAME TABLE d.n TO d.o")
        site.start("r2")
        site.expect("database-tables-set-aside")
        assert "d_broken_tables.m_" in site.found()[0].evidence

    on_site(test)
