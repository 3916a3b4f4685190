"""Send queues and part moves that make no progress. The rows are those of each running replica's table."""

from pathlib import Path

from tests.support.cluster import ROOT
from tests.support.incidents.registry import incident, lacks

NO_QUEUE_TABLE = lacks("system.distribution_queue")
OTHER = "/clickhouse/tables/02/t"


def two_shards(site, settings=""):
    site.use_shards()
    for name, path in (("r1", ROOT), ("r2", OTHER)):
        site.start(name)
        engine = f"ReplicatedMergeTree('{path}', '{name}')"
        site.sql(
            name,
            f"CREATE TABLE t (k UInt64, v String) ENGINE = {engine} ORDER BY k {settings}",
        )
    site.sql("r1", "CREATE TABLE d AS t ENGINE = Distributed(default, default, t, v = 'second')")


@incident("send-queue-backlog", [1], transient=True, not_on_18=NO_QUEUE_TABLE)
def sends_are_slow(site):
    """Stopped sends stand in for slow ones, until the remedy."""

    def as_slow(snapshot):
        for row in (row for server in snapshot.servers for row in server.rows["distribution_queue"]):
            row |= {"is_blocked": 0, "data_files": 750_000 * row["data_files"]}

    two_shards(site)
    site.sql("r1", "SYSTEM STOP DISTRIBUTED SENDS d; INSERT INTO d VALUES (1, 'first'), (1, 'second')")
    site.edits.append(as_slow)


@incident("send-queue-failing", [1], not_on_18=NO_QUEUE_TABLE)
def shard_is_down(site):
    two_shards(site)
    site.stop("r2")
    site.sql("r1", "INSERT INTO d VALUES (1, 'first'), (1, 'second')")
    site.repairs["send-queue-failing"] = lambda: (site.start("r2"), site.is_real or site.settle())


@incident("part-move-replica-inactive", [1], not_on_18=lacks("MOVE PART"))
def destination_is_down(site):
    two_shards(
        site,
        "SETTINGS assign_part_uuids = 1, part_moves_between_shards_enable = 1, "
        "part_moves_between_shards_delay_seconds = 1",
    )
    site.sql("r1", "SYSTEM STOP MERGES; INSERT INTO t VALUES (1, 'moved'); INSERT INTO t VALUES (1, 'stays')")
    site.stop("r2")
    site.sql("r1", f"ALTER TABLE t MOVE PART 'all_0_0_0' TO SHARD '{OTHER}'")


@incident(
    "send-queue-failing", [1], when="If the file's rows", remains=["send-queue-broken"], not_on_18=NO_QUEUE_TABLE
)
def renamed_column(site):
    two_shards(site)
    site.sql(
        "r1", "CREATE TABLE e AS t ENGINE = Distributed(default, default, t, 1); SYSTEM STOP DISTRIBUTED SENDS e"
    )
    site.sql("r1", "INSERT INTO t VALUES (1, 'own'); INSERT INTO e VALUES (2, 'does not fit')")
    for name in ("r1", "r2"):
        site.sql(name, "ALTER TABLE t RENAME COLUMN v TO w")
    site.sql("r1", "DROP TABLE d")  # it would still have the old column
    site.sql(
        "r1", "ALTER TABLE e RENAME COLUMN v TO w; INSERT INTO e VALUES (1, 'fits'); SYSTEM START DISTRIBUTED SENDS e"
    )
    ((path,),) = site.sql("r1", "SELECT data_path FROM system.distribution_queue")
    folder = Path(path) if site.is_real else site.cluster.folder / "r1" / path.rstrip("/")

    def set_aside():
        first = min(folder.glob("*.bin"), key=lambda each: each.name)
        if not (folder / "broken").exists():
            (folder / "broken").mkdir()
        first.rename(folder / "broken" / first.name)

    site.repairs["send-queue-file"] = set_aside
