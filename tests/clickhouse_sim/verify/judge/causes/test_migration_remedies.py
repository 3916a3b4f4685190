"""A wrong migration passes on the oldest and the newest release once its first remedy is applied as printed."""

import re
from dataclasses import dataclass, field

import pytest

from clickhouse_sim.sql.text.script import split_script
from replica.definition.metadata.releases import NEWEST, OLDEST
from tests.clickhouse_sim.verify.judge.causes.test_wording import words
from tests.clickhouse_sim.verify.programs import EXAMPLES, failures
from tests.support.paths import ROOT

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("no_clock_tick")]

MOST_WORDS = 120
SQL = "the next statements that the remedy prints"
NEXT_FILE = "-- the next file"
PRINTED_SQL = re.compile(r"(?<=: )(?:[A-Z]{2,} [^;]*; ?)+")
PRINTED_SETTINGS = re.compile(r"Give the (INSERT into \w+|KILL) (SETTINGS .*?)\.(?: |$)")
BY_RELEASE = re.compile(r"(\w+ = \S+) since ClickHouse [\d.]+, or else (\w+ = \w+), and state yours with --[\w-]+")

LIVE, RESTART = "--faults live-insert --statement", "--faults lost-response --statement"
ONE_SERVER = "--replicas 1"
ON = "ON CLUSTER default"
SCHEMA = (EXAMPLES / "migrations/schema.sql").read_text()
EVENTS = "".join(line for line in SCHEMA.splitlines(keepends=True) if "totals" not in line)
TOTALS = "".join(line for line in SCHEMA.splitlines(keepends=True) if "VIEW" not in line)
COLUMNS = "(id UInt64, day Date, amount UInt64)"
MONTHLY = f"{COLUMNS} ENGINE = ReplicatedMergeTree PARTITION BY toYYYYMM(day) ORDER BY id"
OWN_PATH = MONTHLY.replace("Tree", "Tree('/tables/{shard}/events_v2', '{replica}')")
COUNTS = "SELECT day, countState() AS n FROM events GROUP BY day"
COUNTING_VIEW = f"""CREATE MATERIALIZED VIEW IF NOT EXISTS per_day {ON}
ENGINE = ReplicatedAggregatingMergeTree('/tables/{{shard}}/per_day', '{{replica}}') ORDER BY day"""
RELOAD = """ALTER TABLE events DELETE WHERE day = '2024-03-02' SETTINGS mutations_sync = 2;
INSERT INTO events {}VALUES (7, '2024-03-02', 7), (8, '2024-03-02', 9);"""
SEED = "INSERT INTO events VALUES (7, '2024-03-02', 7), (8, '2024-03-02', 9);"


@dataclass(frozen=True)
class Case:
    """`faults` find the cause quickly, and `statement` is the one that it blames.

    `fixed` has numbers of the statements in `wrong`, and the places of the remedy's SQL. `blanks` replace each … in
    that. `edits` are by a phrase of the remedy: the text to replace in order to follow it, and the new text.
    """

    schema: str
    wrong: str
    faults: str
    kind: str
    statement: int
    fixed: tuple
    blanks: tuple = ()
    edits: dict = field(default_factory=dict)
    options: str = ""
    explanation: str = ""


def labelled(name, *arguments, **keywords):
    folder = ROOT / "tests/data/migrations" / name
    return Case((folder / "schema.sql").read_text(), (folder / "migration.sql").read_text(), *arguments, **keywords)


CASES = {
    "populate": Case(
        EVENTS,
        f"{COUNTING_VIEW} POPULATE AS {COUNTS}",
        "",
        "select-on-each-replica",
        1,
        (1, SQL),
        edits={"Create per_day without POPULATE": (" POPULATE", "")},
    ),
    "create as select": Case(
        EVENTS,
        f"CREATE TABLE large {ON} ENGINE = ReplicatedMergeTree ORDER BY id AS SELECT * FROM events WHERE amount > 9",
        "",
        "select-on-each-replica",
        1,
        (1, SQL),
        edits={
            "with EMPTY AS SELECT": (" AS SELECT", " EMPTY AS SELECT"),
            "IF NOT EXISTS to each CREATE": ("CREATE TABLE", "CREATE TABLE IF NOT EXISTS"),
        },
    ),
    "view, then backfill": Case(
        EVENTS,
        f"{COUNTING_VIEW} AS {COUNTS}; INSERT INTO per_day {COUNTS}",
        f"{LIVE} 1",
        "backfill-overlap",
        2,
        (1, SQL, 2),
    ),
    "view, then staged backfill": Case(
        EVENTS,
        f"""{COUNTING_VIEW} AS {COUNTS};
        CREATE OR REPLACE TABLE stage {ON} (day Date, n AggregateFunction(count))
        ENGINE = ReplicatedAggregatingMergeTree ORDER BY day;
        INSERT INTO stage {COUNTS};
        ALTER TABLE per_day REPLACE PARTITION tuple() FROM stage;
        DROP TABLE stage {ON} SYNC""",
        f"{LIVE} 3",
        "backfill-gap",
        4,
        (1, 2, SQL, 3, 4, 5),
    ),
    "backfill that is resumed": Case(
        EVENTS,
        f"{COUNTING_VIEW.replace('IF NOT EXISTS ', '')} AS {COUNTS}; INSERT INTO per_day {COUNTS}",
        f"{RESTART} 2",
        "deduplication-off",
        2,
        (1, SQL, 2),
        edits={"IF NOT EXISTS to each CREATE": ("VIEW", "VIEW IF NOT EXISTS")},
        options="--runner atlas",
    ),
    "backfill, then view": Case(
        TOTALS,
        f"""INSERT INTO totals SELECT day, amount FROM events;
        CREATE MATERIALIZED VIEW IF NOT EXISTS mv {ON} TO totals AS SELECT day, amount FROM events""",
        f"{LIVE} 1",
        "backfill-gap",
        1,
        (SQL, 1, 2),
        ("day < '2025-01-01'",),
    ),
    "view on one server": labelled(
        "view_on_one_server",
        f"{LIVE} 2",
        "local-ddl",
        2,
        (1, 2, 3, SQL, 4),
        edits={f"Add {ON} to each CREATE": ("_mv TO", f"_mv {ON} TO")},
    ),
    "replay": labelled(
        "replay_through_null_table",
        f"{RESTART} 5",
        "deduplication-off",
        5,
        (1, 2, 3, 4, SQL, 5, 6, 7),
        options=ONE_SERVER,
    ),
    "rebuilt target": labelled("full_refresh_of_target", f"{LIVE} 1", "missed-by-copy", 1, (1,), options=ONE_SERVER),
    "rebuilt month": labelled("replace_month_under_view", f"{LIVE} 4", "missed-by-copy", 6, (1, 2, 3, 4, 5, 6)),
    "recreated view": Case(
        SCHEMA, (EXAMPLES / "migrations/recreate_view.sql").read_text(), f"{LIVE} 1", "recreated-view", 1, (SQL,)
    ),
    "overlapping views": labelled("overlapping_views", f"{LIVE} 1", "recreated-view", 2, (SQL,)),
    "detached view": labelled(
        "detach_view_around_alter",
        f"{LIVE} 1",
        "recreated-view",
        1,
        (2,),
        edits={"Remove the DETACH and the ATTACH of spend_daily_mv": ("", "")},
        options=ONE_SERVER,
    ),
    "update, then new query": labelled("fill_column_before_query", f"{LIVE} 3", "live-insert", 3, (1, 2, 4, SQL, 3)),
    "repeated update": labelled(
        "rescale_in_place",
        f"{RESTART} 1",
        "repeated-mutation",
        1,
        (1, 2),
        edits={"a condition that the first execution makes false": ("'1.9'", "'1.9' AND duration < 1000")},
    ),
    "swap": Case(
        SCHEMA, (EXAMPLES / "migrations/swap.sql").read_text(), f"{LIVE} 3", "missed-by-copy", 4, (1, 2, 3, 4, 5)
    ),
    "copy, two renames and a drop": Case(
        SCHEMA,
        f"""CREATE TABLE events_v2 {ON} {OWN_PATH};
        INSERT INTO events_v2 SELECT * FROM events;
        RENAME TABLE events TO events_old {ON};
        RENAME TABLE events_v2 TO events {ON};
        DROP TABLE events_old {ON}""",
        f"{LIVE} 2",
        "disconnected-view",
        3,
        (SQL,),
        (OWN_PATH,),
        edits={"Put {uuid} into the ZooKeeper path of events_v2": ("/events_v2'", "/{uuid}'")},
    ),
    "half renamed": Case(
        EVENTS,
        f"""CREATE TABLE IF NOT EXISTS events_new {ON} {MONTHLY.replace("Merge", "ReplacingMerge")};
        INSERT INTO events_new SELECT * FROM events;
        RENAME TABLE events TO events_old {ON};
        RENAME TABLE events_new TO events {ON}""",
        f"{RESTART} 3",
        "missing-table",
        3,
        (SQL,),
        (MONTHLY.replace("Merge", "ReplacingMerge"),),
    ),
    "rename, then copy back": Case(
        EVENTS.replace("Replicated", ""),
        f"""RENAME TABLE events TO events_old;
        CREATE TABLE events {MONTHLY.replace("Replicated", "")};
        INSERT INTO events SELECT * FROM events_old;
        DROP TABLE events_old""",
        f"{RESTART} 1",
        "missing-table",
        1,
        (SQL,),
        (MONTHLY.replace("Replicated", ""), "SELECT *"),
        options=ONE_SERVER,
    ),
    "copy out and back": Case(
        EVENTS,
        f"""CREATE TABLE saved {ON} {MONTHLY};
        INSERT INTO saved SELECT * FROM events;
        DROP TABLE events {ON} SYNC;
        CREATE TABLE events {ON} {MONTHLY};
        INSERT INTO events SELECT * FROM saved;
        DROP TABLE saved {ON} SYNC""",
        f"{RESTART} 3",
        "missing-table",
        3,
        (SQL,),
        (MONTHLY, "SELECT *"),
    ),
    "copy of a table and its totals": Case(
        SCHEMA + SCHEMA.replace("events", "old_events").replace("totals", "old_totals"),
        """TRUNCATE TABLE events; TRUNCATE TABLE totals;
        INSERT INTO events SELECT * FROM old_events;
        INSERT INTO totals SELECT * FROM old_totals FINAL""",
        "",
        "doubled-target",
        4,
        (1, 2, SQL, 3),
        edits={"Remove line 3 (INSERT INTO totals": ("", "")},
    ),
    "copy, then delete": Case(
        EVENTS,
        f"""CREATE TABLE IF NOT EXISTS archive {ON} {MONTHLY};
        INSERT INTO archive SELECT * FROM events WHERE day < '2024-02-01';
        ALTER TABLE events DELETE WHERE day < '2024-02-01' SETTINGS mutations_sync = 2""",
        f"{RESTART} 2",
        "deduplication-off",
        2,
        (1, SQL, 2, NEXT_FILE, 3),
        edits={"Move the later changes of events into the next file": ("", "")},
    ),
    "attached partitions": labelled(
        "attach_imported_history", f"{RESTART} 1", "repeated-statement", 1, (SQL, SQL), options=ONE_SERVER
    ),
    "moved partition": labelled(
        "move_year_to_archive", "--faults keeper-error-between-commits", "half-moved", 3, (1, 2, SQL)
    ),
    "copy into an existing table": Case(
        TOTALS + "INSERT INTO totals VALUES ('2023-12-31', 1);",
        "INSERT INTO totals SELECT day, sum(amount) FROM events GROUP BY day",
        f"{RESTART} 1",
        "deduplication-off",
        1,
        (SQL, 1),
        ("day >= '2024-01-01'",),
    ),
    "seed": Case(
        EVENTS.replace("Replicated", ""),
        SEED,
        f"{RESTART} 1",
        "deduplication-off",
        1,
        (SQL, 1),
        ("id IN (7, 8)",),
        options=ONE_SERVER,
    ),
    "seed through a view": Case(
        SCHEMA, SEED, f"{RESTART} 1 --clickhouse-version {OLDEST}", "deduplication-off", 1, (1,), ("seed-7-8",)
    ),
    "reload": Case(EVENTS, RELOAD.format(""), f"{RESTART} 2", "deleted-before-retry", 2, (1, 2)),
    "reload with the old setting": Case(
        EVENTS,
        RELOAD.format("SETTINGS insert_deduplicate = 0 "),
        f"{RESTART} 2",
        "deleted-before-retry",
        2,
        (1, 2),
        explanation="This release ignores insert_deduplicate = 0",
    ),
    "DDL that cannot be repeated": Case(
        EVENTS,
        f"""ALTER TABLE events {ON} ADD COLUMN note String, ADD INDEX by_day day TYPE minmax;
        CREATE TABLE notes {ON} (id UInt64) ENGINE = ReplicatedMergeTree ORDER BY id;
        ALTER TABLE events {ON} DROP COLUMN amount""",
        f"{RESTART} 2",
        "gave-up",
        1,
        (1, 2, 3),
        edits={
            "IF NOT EXISTS to each ADD COLUMN": ("ADD COLUMN", "ADD COLUMN IF NOT EXISTS"),
            "ADD INDEX and": ("ADD INDEX", "ADD INDEX IF NOT EXISTS"),
            "and CREATE, and": ("CREATE TABLE", "CREATE TABLE IF NOT EXISTS"),
            "IF EXISTS to each DROP COLUMN": ("DROP COLUMN", "DROP COLUMN IF EXISTS"),
        },
    ),
    "replaced column": Case(
        EVENTS,
        f"""ALTER TABLE events {ON} ADD COLUMN IF NOT EXISTS cents UInt64 SETTINGS alter_sync = 2;
        ALTER TABLE events UPDATE cents = 100 * amount WHERE 1 SETTINGS mutations_sync = 2;
        ALTER TABLE events {ON} DROP COLUMN amount SETTINGS alter_sync = 2;
        ALTER TABLE events {ON} RENAME COLUMN cents TO amount SETTINGS alter_sync = 2""",
        f"{RESTART} 3",
        "gave-up",
        2,
        (1, 2, NEXT_FILE, 3, NEXT_FILE, 4),
        edits={
            "IF EXISTS to each DROP COLUMN": ("DROP COLUMN", "DROP COLUMN IF EXISTS"),
            "and RENAME COLUMN.": ("RENAME COLUMN", "RENAME COLUMN IF EXISTS"),
            "Give each DROP COLUMN and RENAME COLUMN a file of its own": ("", ""),
        },
    ),
    "exchange with an older table": Case(
        f"{EVENTS} CREATE TABLE events_new {MONTHLY}; INSERT INTO events_new VALUES (9, '2024-01-10', 5);",
        f"EXCHANGE TABLES events AND events_new {ON}",
        f"{RESTART} 1",
        "repeated-exchange",
        1,
        (SQL,),
        edits={"each in a file of its own": ("; RENAME", f"; {NEXT_FILE} RENAME")},
    ),
}


def followed(case, remedy, release):
    """Return the migration after its author has done what the remedy says, and nothing else."""
    statements = {number: f"{each.with_data};" for number, each in enumerate(split_script(case.wrong), start=1)}
    printed = PRINTED_SQL.findall(remedy)
    assert len(printed) == case.fixed.count(SQL)
    script = "\n".join(printed.pop(0) if each == SQL else statements.get(each, each) for each in case.fixed)
    remedy = BY_RELEASE.sub(r"\2" if release == OLDEST else r"\1", remedy)
    for place, settings in PRINTED_SETTINGS.findall(remedy):
        start = place.replace("into", "INTO")
        script = re.sub(rf"{start}( SETTINGS \w+ = \w+)?", f"{start} {settings.partition(' (')[0]}", script)
    assert script.count("…") == len(case.blanks)
    for text in case.blanks:
        script = script.replace("…", text, 1)
    for phrase, (old, new) in case.edits.items():
        assert phrase in remedy
        script = script.replace(old, new)
    return script


@pytest.mark.sample(8)
@pytest.mark.parametrize("case", CASES.values(), ids=CASES)
def test_the_first_remedy_passes(verify, tmp_path, case):
    (path := tmp_path / "migration.sql").write_text(case.wrong)
    options = f"--fail-fast {case.options}"
    cause = failures(verify(f"--migration {path} {options} {case.faults}", (), case.schema))[0]["cause"]
    remedy = cause["remedy"]
    assert (cause["kind"], cause["statement"]) == (case.kind, case.statement)
    assert case.explanation in cause["explanation"]
    assert words(remedy) <= MOST_WORDS

    options = " ".join([options, *re.findall(r"state that with (--\w+ \w+)", remedy)])
    for release in (OLDEST, NEWEST):
        (folder := tmp_path / release).mkdir()
        files = followed(case, remedy, release).split(NEXT_FILE)
        for number, text in enumerate(files, start=1):
            (folder / f"{number}_fixed.sql").write_text(text)
        given = f"--migration {folder} --latest {len(files)} --clickhouse-version {release}"
        result = verify(f"{given} {options}", (), case.schema)
        assert result.exit_code == 0, (release, files, [run["cause"] for run in failures(result)])
    assert not re.search(r"\b(program|cells?|sources?)\b", f"{cause['explanation']} {remedy}")
