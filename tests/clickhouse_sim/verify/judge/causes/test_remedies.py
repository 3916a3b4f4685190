"""Each cause of wrong rows has a loader that shows it, and that passes once its printed remedy is applied."""

import ast
import json
import re
from dataclasses import dataclass

import pytest

from tests.clickhouse_sim.verify.judge.causes.test_wording import MOST_WORDS, words
from tests.clickhouse_sim.verify.programs import NATIVE, PASSED, PIPELINE, STAGING, events, failures, finding
from tests.support.paths import ROOT

pytestmark = pytest.mark.usefixtures("no_clock_tick")

JUDGE = ROOT / "clickhouse_sim/verify/judge"
ROWS = [(n, f"n{n}") for n in (1, 2, 3, 4)]
ALL = "values('events', (1, 2, 3, 4))"
TOKEN = "insert_deduplication_token"
STATE = "os.chdir(os.environ['CHSIM_STATE_DIR'])\n"
STAGED = "put('stage', 1, 2); put('stage', 3, 4)\n"
SWAP = "EXCHANGE TABLES stage AND events ON CLUSTER default"
SUBQUERY = "run('DELETE FROM events WHERE id IN (SELECT id FROM stage)', allow_nondeterministic_mutations=1)\n"
OLD = "run(\"INSERT INTO events VALUES (1, 'old'), (2, 'old')\"); put('stage', 1, 2)\n"
IN_THE_BACKGROUND = """
run("SYSTEM SYNC REPLICA ON CLUSTER default stage")
settings = dict(allow_nondeterministic_mutations=1, mutations_sync={})
run("ALTER TABLE events DELETE WHERE id IN (SELECT id FROM stage)", **settings)
put("events", 1, 2, 3, 4); run("TRUNCATE stage")
"""
MISSING = (
    "INSERT INTO events SELECT number + 1 AS n, 'n' || toString(n) FROM numbers(4) "
    "WHERE n NOT IN (SELECT id FROM events)"
)
ADDS_A_COLUMN = """
run("ALTER TABLE events ADD COLUMN name String", alter_sync={})
while insert([dict(id=n, name="n%d" % n) for n in (1, 2, 3, 4)]): pass
"""
CREATES_A_VIEW = """
run("CREATE MATERIALIZED VIEW v {} TO events AS SELECT * FROM stage")
put("stage", 1, 2, 3, 4)
"""
UPDATES = """
run("INSERT INTO events SELECT number + 1, 'n' FROM numbers(4) ORDER BY ALL")
run("SYSTEM SYNC REPLICA ON CLUSTER default events")
run("INSERT INTO events SELECT id, name || toString(id) FROM events FINAL ORDER BY ALL"{})
"""
LOOKS_UP = """
put("stage", 1, 2, 3, 4); run("SYSTEM SYNC REPLICA ON CLUSTER default stage")
run("SYSTEM RELOAD DICTIONARY {} names")
run("INSERT INTO events SELECT number + 1 AS n, dictGet(names, 'name', n) FROM numbers(4) ORDER BY ALL")
"""
APPENDS = """
run("INSERT INTO events SELECT number + 1, 'n' FROM numbers(4) ORDER BY ALL")
def append():
    once("SYSTEM SYNC REPLICA events")
    if once("SELECT max(name) FROM events") != "n": return
    try: once("ALTER TABLE events UPDATE name = name || toString(id) WHERE {}", query_id={!r}, mutations_sync=2)
    except OSError: {}; raise
attempts(append)
"""
CLOSES_OLD_VERSIONS = """
run("ALTER TABLE events UPDATE name = 'closed' WHERE {}", mutations_sync=2)
once(values("events", (1, 2, 3, 4)))
"""
STREAMS = """
ids = []
while True:
    try: ids.extend(n for (n,) in client.execute_iter("SELECT number + 1 FROM numbers(4)")); break
    except (errors.Error, EOFError, OSError): client.disconnect(); {}
put("events", *ids)
"""
REPLACE = "ALTER TABLE events REPLACE PARTITION tuple() FROM stage"
TWO_PARTS = "put('stage', 1, 2); put('stage', 3, 4); run('SYSTEM SYNC REPLICA ON CLUSTER default stage')\n"
DETACH, ATTACH = (f"ALTER TABLE events {verb} PARTITION tuple()" for verb in ("DETACH", "ATTACH"))
RECORDS = "[dict(id=n, name=f'n{n}') for n in (1, 2, 3, 4)]"
REFILLS = "once('TRUNCATE stage'); once(values('stage', (1, 2, 3, 4)))\n"
STARTS_OVER = (
    "attempts(lambda: [once(each) for each in ('CREATE OR REPLACE TABLE stage ON CLUSTER default AS events', "
    f"values('stage', (1, 2, 3, 4)), '{SWAP}', {{}})])"
)
DROP = "'DROP TABLE IF EXISTS stage ON CLUSTER default'"
IN_A_SESSION = f"""{NATIVE}
CREATE = "CREATE TEMPORARY TABLE IF NOT EXISTS t (id UInt64, name String)"
FILL = "INSERT INTO t SELECT number + 1 AS n, 'n' || toString(n) FROM numbers(4)"
def steps(*texts):
    while True:
        try: return list(map(client.execute, texts))
        except (errors.Error, EOFError, OSError): pass
"""
NEW_NAMES = """
def load():
    stage = "stage_" + uuid.uuid4().hex
    once(f"CREATE TABLE {{stage}} {0} AS events"); once(values(stage, (1, 2, 3, 4)))
    once(f"EXCHANGE TABLES {{stage}} AND events {0}"); run(f"DROP TABLE IF EXISTS {{stage}} {0}")
attempts(load)
"""
FALLS_BACK_TO_RENAME = """
put("stage", 1, 2, 3, 4)
try: once("EXCHANGE TABLES stage AND events")
except OSError: run("RENAME TABLE events TO old"); run("RENAME TABLE stage TO events"); run("DROP TABLE old")
else: run("DROP TABLE stage")
"""
STAMPED = "[dict(id=n, name=f'n{n}', version=time.time_ns()) for n in (1, 2, 3, 4)]"
SUMMED = """
CREATE TABLE events (id UInt64, name String, version UInt64) ENGINE = ReplicatedReplacingMergeTree ORDER BY id;
CREATE TABLE totals (k UInt8, n UInt64) ENGINE = ReplicatedSummingMergeTree ORDER BY k;
CREATE MATERIALIZED VIEW v TO totals AS SELECT 1 AS k, sum(id) AS n FROM events;
"""
PLAIN = STAGING.replace("Replicated", "")
WINDOWS = PLAIN.replace(";", " SETTINGS non_replicated_deduplication_window = 1000;")
NOW = "name String, at DateTime64(6) DEFAULT now64(6)"
LOCAL_STAGE = "".join(STAGING.rsplit("Replicated", 1))
MEMORY_STAGE = "Memory".join(STAGING.rsplit("ReplicatedMergeTree ORDER BY id", 1))
NEXT_BATCH = "\n  try: once(values('events', (done + 1, done + 2))); done += 2\n  except OSError: pass"
SIZES = "sizes = iter((2, 4, 4))\nattempts(lambda: once(values('events', range(1, 1 + next(sizes)))))\n"
EVENTS = "CREATE TABLE IF NOT EXISTS events {} ENGINE = ReplicatedMergeTree('/events', '{{replica}}') ORDER BY id"
NUMBERED = "SELECT number + 1 AS id, 'n' || toString(id) AS name FROM numbers(4) ORDER BY ALL"
CANCEL = "INSERT INTO events SELECT id, name, -1 FROM events GROUP BY id, name HAVING sum(sign) > 0"
PART_CHECKS = "SELECT sum(parts_to_check) FROM clusterAllReplicas('{cluster}', system.replicas)"
SEQUENTIAL = f"run({ALL}, insert_quorum=2, insert_quorum_parallel=0)"
CREATES_FILLED = f'attempts(lambda: once("{EVENTS.format("")} AS {NUMBERED}"), limit=3)'


@dataclass(frozen=True)
class Case:
    """`fixed` follows `advice`, a phrase of the remedy. `SYNC` in it is the statement that the remedy prints."""

    kind: str
    options: str
    faulty: str
    advice: str
    fixed: str = ""
    schema: str = STAGING
    fixed_schema: str = ""
    fixed_options: str = ""
    explanation: str = ""


CASES = [
    Case(
        "stale-read",
        "--faults kill-after-commit --position 2",
        STAGED + "run(COPY); run('TRUNCATE stage')",
        "SYNC REPLICA ON CLUSTER",
        STAGED + "run(SYNC); run(COPY); run('TRUNCATE stage')",
    ),
    Case(
        "stale-read",
        "--faults lost-request --position 3",
        STAGED + "run('SYSTEM SYNC REPLICA stage'); run(COPY)",
        "SYNC REPLICA ON CLUSTER",
        STAGED + "attempts(lambda: (once('SYSTEM SYNC REPLICA stage'), once(COPY)))",
    ),
    Case(
        "stale-read",
        "--faults lag --routing round-robin",
        STAGED + "run('ALTER TABLE events REPLACE PARTITION tuple() FROM stage')",
        "SYNC REPLICA ON CLUSTER",
        STAGED + "run(SYNC); run('ALTER TABLE events REPLACE PARTITION tuple() FROM stage')",
    ),
    Case(
        "stale-read",
        "--faults lost-response --position 1",
        f"run({MISSING!r})",
        "again before every retry",
        f"attempts(lambda: (once(SYNC), once({MISSING!r})))",
    ),
    Case(
        "stale-detach",
        "--faults lost-response --position 1",
        f"run({ALL}); run({DETACH!r}); attempts(lambda: (once('SYSTEM SYNC REPLICA events'), once({ATTACH!r})))",
        "before the DETACH",
        f"run({ALL}); run(SYNC); run({DETACH!r}); attempts(lambda: (once(SYNC), once({ATTACH!r})))",
    ),
    Case(
        "stale-read",
        "--faults lost-request --statement 3",
        f"run({ALL}, insert_quorum=3); run({DETACH!r}); run({ATTACH!r})",
        "again before every retry",
        f"run({ALL}, insert_quorum=3); run({DETACH!r}); attempts(lambda: (once(SYNC), once({ATTACH!r})))",
    ),
    Case(
        "lost-session",
        "--faults lost-response",
        NATIVE + f"client.execute(\"SET {TOKEN} = 'a'\")\nwhile insert({RECORDS}): pass",
        "Send settings and the database with each statement",
        NATIVE + f"while insert({RECORDS}, {TOKEN}='a'): pass",
    ),
    Case(
        "lost-session",
        "--faults lost-request --position 1",
        IN_A_SESSION + "steps(CREATE, FILL); steps(CREATE, COPY.replace('stage', 't'))",
        "drop the temporary table with IF EXISTS",
        IN_A_SESSION + "steps('DROP TEMPORARY TABLE IF EXISTS t', CREATE, FILL, COPY.replace('stage', 't'))",
    ),
    Case(
        "swapped-out-table",
        "--faults lost-response --statement 3",
        STARTS_OVER.format(""),
        "Drop the swapped-out table",
        STARTS_OVER.format(DROP),
    ),
    Case(
        "repeated-statement",
        "--faults lost-response --statement 3 --restart",
        REFILLS + "once('ALTER TABLE stage MOVE PARTITION tuple() TO TABLE events')",
        "Drop the source's partition",
        REFILLS + f"once(SYNC); once('{REPLACE}')\nonce('ALTER TABLE stage DROP PARTITION tuple()')",
        fixed_options="--faults lost-response --statement 4 --statement 5 --restart",
    ),
    Case(
        "stale-schema",
        "--faults lost-request --statement 2",
        ADDS_A_COLUMN.format(1),
        "alter_sync = 2",
        ADDS_A_COLUMN.format(2),
        schema=STAGING.replace(", name String", ""),
    ),
    Case(
        "local-view",
        "--faults lost-request --position 1",
        CREATES_A_VIEW.format(""),
        "with ON CLUSTER",
        CREATES_A_VIEW.format("ON CLUSTER default"),
    ),
    Case(
        "unfinished-mutation",
        "--faults lag",
        "put('stage', 1, 2, 3, 4, 5); run('ALTER TABLE stage DELETE WHERE id = 5')\n"
        "run('SYSTEM SYNC REPLICA ON CLUSTER default stage'); run(COPY)",
        "mutations_sync = 2",
        "put('stage', 1, 2, 3, 4, 5); run('ALTER TABLE stage DELETE WHERE id = 5', mutations_sync=2); run(COPY)",
    ),
    Case(
        "stale-subquery",
        "--faults lag",
        OLD + SUBQUERY + "put('events', 1, 2, 3, 4)",
        "SYNC REPLICA ON CLUSTER",
        OLD + "run(SYNC)\n" + SUBQUERY + "put('events', 1, 2, 3, 4)",
    ),
    Case(
        "stale-subquery",
        "--faults lag",
        OLD + IN_THE_BACKGROUND.format(0),
        "mutations_sync = 2",
        OLD + IN_THE_BACKGROUND.format(2),
    ),
    Case(
        "repeated-exchange",
        "--faults lost-response,partial-on-cluster --statement 2",
        f"put('stage', 1, 2, 3, 4); run('{SWAP}')",
        "a new name, fill it, swap, and drop the table that was swapped out. Use ON CLUSTER",
        NEW_NAMES.format("ON CLUSTER default"),
        fixed_options="--faults lost-response,partial-on-cluster,kill-after-statement --statement 3",
    ),
    Case(
        "ignored-error",
        "--faults lost-response --statement 2 --replicas 1 --tables events",
        FALLS_BACK_TO_RENAME,
        "or rename its tables",
        NEW_NAMES.format(""),
        schema=PLAIN,
        fixed_options="--faults lost-response --statement 3 --replicas 1 --tables events",
        explanation="undid the swap by renaming the tables, ending with statement 4",
    ),
    Case(
        "stale-read",
        "--faults lag --deployment cloud",
        "run('TRUNCATE stage'); put('stage', 1, 2, 3, 4); run(COPY)",
        "not only in a subquery. Set alter_sync = 2 for TRUNCATE",
        "run('TRUNCATE stage', alter_sync=2); put('stage', 1, 2, 3, 4); run(COPY, select_sequential_consistency=1)",
        schema=PLAIN + "INSERT INTO stage VALUES (9, 'old')",
        fixed_options="--faults lag --deployment cloud --routing round-robin",
    ),
    Case(
        "deduplication-off",
        "--faults lost-response --routing sticky",
        f"retry({RECORDS})",
        f"= 1000 on default.events. Give each batch its own {TOKEN}",
        f"retry({RECORDS}, {TOKEN}='1-4')",
        schema=PLAIN.replace("name String", NOW, 1),
        fixed_schema=WINDOWS.replace("name String", NOW, 1),
    ),
    Case(
        "changed-value",
        "--faults lost-response",
        f"retry({RECORDS})",
        f"by a column of the input, not by `at`. Give each batch its own {TOKEN}",
        f"retry({RECORDS}, {TOKEN}='1-4')",
        schema=STAGING.replace("name String", NOW, 1).replace(" ORDER", " PARTITION BY toDateTime(at) ORDER", 1),
        fixed_schema=STAGING.replace("name String", NOW, 1),
    ),
    Case(
        "changed-value",
        "--faults lost-response --clickhouse-version current",
        f"while insert({STAMPED}): pass",
        f"its own {TOKEN}",
        f"while insert({STAMPED}, {TOKEN}='1-4'): pass",
        schema=SUMMED,
        explanation="default.events merges the copies, but a view passes both to default.totals",
    ),
    Case(
        "deduplication-off",
        "--faults lost-response --clickhouse-version 25.8",
        f"while insert({STAMPED}, async_insert=1): pass",
        "async_insert = 0 and deduplicate_blocks_in_dependent_materialized_views = 1. Give each batch its own",
        f"while insert({STAMPED}, deduplicate_blocks_in_dependent_materialized_views=1, {TOKEN}='1-4'): pass",
        schema=SUMMED,
    ),
    Case(
        "repeated-update",
        "--faults lost-response --position 2 --key events=id",
        UPDATES.format(""),
        "made from its input",
        UPDATES.format(f", {TOKEN}='append the id'"),
        schema=STAGING.replace("MergeTree", "ReplacingMergeTree"),
    ),
    Case(
        "interrupted-create",
        "--faults too-many-parts --position 1 --clickhouse-version 25.8",
        CREATES_FILLED,
        "separate statement",
        f'run("{EVENTS.format("ON CLUSTER default (id UInt64, name String)")}")\n'
        f'run("INSERT INTO events {NUMBERED}", {TOKEN}="all")',
        schema=STAGING.replace("events", "other"),
    ),
    Case(
        "late-ddl",
        "--faults partial-on-cluster --statement 3",
        f"attempts(lambda: [once(each) for each in ('TRUNCATE stage', values('stage', (1, 2, 3, 4)), '{SWAP}')])",
        "CREATE OR REPLACE",
        STARTS_OVER.format(DROP),
    ),
    Case(
        "repeated-mutation",
        "--faults lost-response --statement 2",
        "run(\"INSERT INTO events SELECT number + 1, 'n' FROM numbers(4) ORDER BY ALL\")\n"
        "run('ALTER TABLE events UPDATE name = concat(name, toString(id)) WHERE 1')",
        "add a condition",
        "run(\"INSERT INTO events SELECT number + 1, 'n' FROM numbers(4) ORDER BY ALL\")\n"
        "run(\"ALTER TABLE events UPDATE name = concat(name, toString(id)) WHERE name = 'n'\")",
    ),
    Case(
        "repeated-statement",
        "--faults lost-response --statement 2 --routing sticky",
        "put('stage', 1, 2, 3, 4); run('ALTER TABLE events ATTACH PARTITION tuple() FROM stage')",
        "copy it with REPLACE PARTITION",
        f"put('stage', 1, 2, 3, 4); run('{REPLACE}')",
        schema=PLAIN,
    ),
    Case(
        "rebuilt-batch",
        "--faults merge-before-retry",
        f"{TWO_PARTS}run(COPY, {TOKEN}='1-4')",
        "Copy with REPLACE PARTITION",
        f"{TWO_PARTS}run('{REPLACE}')",
        fixed_options="--faults lost-response --statement 4",
    ),
    Case(
        "deleted-before-retry",
        "--faults lost-response --position 2",
        f"for _ in 'ab': run('DELETE FROM events WHERE 1'); put('events', 1, 2, 3, 4, {TOKEN}='input')",
        "after every DELETE",
        f"for _ in 'ab': run('DELETE FROM events WHERE 1'); put('events', 1, 2, 3, 4, {TOKEN}=uuid.uuid4())",
    ),
    Case(
        "cancelled-rows",
        "--faults lost-response --statement 3",
        f"attempts(lambda: (once('SYSTEM SYNC REPLICA events'), once({CANCEL!r}), once({ALL})))",
        "Do not cancel rows after an error or a restart. Only resend the same batch",
        f"run({ALL})",
        schema=events("CollapsingMergeTree(sign)", "name String, sign Int8 DEFAULT 1"),
        fixed_options="--faults lost-response",
        explanation="had cancelled or replaced those rows in default.events",
    ),
    Case(
        "changed-value",
        "--faults lost-response",
        f"while once('SELECT count() FROM events') == '0' and insert({STAMPED}): pass",
        f"its own {TOKEN}",
        f"while once('SELECT count() FROM events') == '0' and insert({STAMPED}, {TOKEN}='1-4'): pass",
        schema=events("MergeTree", "name String, version UInt64"),
        explanation="Statement 3 (SELECT count() FROM events) read default.events on r2, which had not yet",
    ),
    Case(
        "reused-token",
        "--faults lost-request --position 2 --restart",
        f"run('DELETE FROM events WHERE 1')\nfor ids in (1, 2), (3, 4): put('events', *ids, {TOKEN}='job')",
        "each batch its own insert_deduplication_token that is new after every DELETE",
        f"run('DELETE FROM events WHERE 1')\nfor ids in (1, 2), (3, 4): put('events', *ids, {TOKEN}=uuid.uuid4())",
    ),
    Case(
        "deleted-before-retry",
        "--faults lost-response --position 1",
        f"attempts(lambda: (once('DELETE FROM events WHERE 1'), once({ALL})))",
        "after every DELETE",
        f"attempts(lambda: (once('DELETE FROM events WHERE 1'), once({ALL}, {TOKEN}=uuid.uuid4())))",
    ),
    Case(
        "repeated-mutation",
        "--faults lost-response --position 1 --restart",
        CLOSES_OLD_VERSIONS.format("1"),
        "Exclude the new rows",
        CLOSES_OLD_VERSIONS.format("id NOT IN (1, 2, 3, 4)"),
    ),
    Case(
        "dropped-in-outage",
        "--faults outage,read-only-outage",
        f"try: attempts(lambda: once({ALL}), 9)\nexcept OSError: pass",
        "until it succeeds",
        f"run({ALL})",
    ),
    Case(
        "empty-retry",
        "--faults lost-request",
        "ids = iter((1, 2, 3, 4)); attempts(lambda: once(values('events', ids)))",
        "Keep the batch in memory",
        "ids = list(iter((1, 2, 3, 4))); attempts(lambda: once(values('events', ids)))",
    ),
    Case(
        "ignored-error",
        "--faults lost-request --statement 2",
        "put('events', 5)\ntry: once('TRUNCATE events')\nexcept OSError: pass\nput('events', 1, 2, 3, 4)",
        "until it succeeds",
        "put('events', 5); run('TRUNCATE events'); put('events', 1, 2, 3, 4)",
    ),
    Case(
        "ignored-error",
        "--faults memory-limit --statement 2",
        f"put('stage', 1, 2, 3, 4)\ntry: once('{SWAP}')\nexcept OSError: pass",
        "do not retry the swap",
        NEW_NAMES.format("ON CLUSTER default"),
        fixed_options="--faults memory-limit,lost-response --statement 3",
    ),
    Case(
        "local-state",
        "--faults lost-request --position 2",
        LOOKS_UP.format(""),
        "SYSTEM RELOAD DICTIONARY ON CLUSTER",
        LOOKS_UP.format("ON CLUSTER default"),
        f"{STAGING} CREATE DICTIONARY names (id UInt64, name String) PRIMARY KEY id "
        "SOURCE(CLICKHOUSE(TABLE 'stage')) LAYOUT(HASHED()) LIFETIME(0)",
    ),
    Case(
        "local-table",
        "--faults lost-request --position 2",
        STAGED + "run(COPY)",
        "Give default.stage a replicated engine",
        STAGED + "run(SYNC); run(COPY)",
        LOCAL_STAGE,
        STAGING,
    ),
    Case(
        "local-table",
        "--faults kill-before-commit --position 3 --routing sticky",
        STAGED + "run(COPY)",
        "Give default.stage the engine MergeTree",
        schema=MEMORY_STAGE,
        fixed_schema=LOCAL_STAGE,
    ),
    Case(
        "changed-value",
        "--faults lost-request --position 2 --restart --key events=id",
        "load = uuid.uuid4()\nfor n in 1, 3: once(values('events', (n, n + 1)).replace(\"'n\", f\"'{load}\"))",
        "restarts must resend the same batch and token",
        "load = uuid.uuid4()\n"
        f"for n in 1, 3: once(values('events', (n, n + 1)).replace(\"'n\", f\"'{{load}}\"), {TOKEN}=n)",
    ),
    Case(
        "changed-order",
        "--faults lost-response",
        "ids = [1, 2, 3, 4]; attempts(lambda: (ids.reverse(), once(values('events', ids))))",
        "same order",
        f"run({ALL})",
    ),
    Case(
        "changed-token",
        "--faults lost-response",
        f"attempts(lambda: once({ALL}, {TOKEN}=uuid.uuid4()))",
        "the same batch and token",
        f"run({ALL}, {TOKEN}='input:1-4')",
    ),
    Case(
        "changed-columns",
        "--faults lost-response",
        "lists = iter(['id, name', 'name, id'])\n"
        "attempts(lambda: once(f'INSERT INTO events ({next(lists)}) FORMAT JSONEachRow ' + "
        '\'\'.join(\'{"id": %d, "name": "n%d"}\' % (n, n) for n in (1, 2, 3, 4))))',
        "same columns",
        f"run({ALL})",
        schema=STAGING.replace("name String", "name String, day Date"),
    ),
    Case(
        "rebuilt-batch",
        "--faults lost-response --position 1",
        SIZES + "if next(sizes, 0) and next(sizes, 0): put('events', 3, 4)",
        "put new rows into the next batch",
        "put('events', 1, 2); put('events', 3, 4)",
    ),
    Case(
        "rebuilt-batch",
        "--faults lost-response",
        f"try: once({ALL}, {TOKEN}='1-4')\nexcept OSError: [put('events', n, n + 1, {TOKEN}=n) for n in (1, 3)]",
        "retry the whole batch",
        f"run({ALL}, {TOKEN}='1-4')",
    ),
    Case(
        "reused-token",
        "--faults lost-response --position 2",
        f"for n in 1, 3: put('events', n, n + 1, {TOKEN}='input')",
        "its own insert_deduplication_token",
        f"for n in 1, 3: put('events', n, n + 1, {TOKEN}=f'input:{{n}}')",
    ),
    Case(
        "equal-batches",
        "--faults lost-response --position 2",
        f"run({ALL}); run({ALL})",
        "state the rows with --expect",
    ),
    Case(
        "deduplication-off",
        "--faults lost-response --position 1",
        "run(\"INSERT INTO events SELECT number + 1 AS n, concat('n', toString(n)) FROM numbers(4)\")",
        "End the SELECT with ORDER BY ALL",
        "run(\"INSERT INTO events SELECT number + 1 AS n, concat('n', toString(n)) FROM numbers(4) ORDER BY ALL\")",
    ),
    Case(
        "deduplication-off",
        "--faults lost-response",
        f"run({ALL}, deduplicate_insert='disable')",
        "deduplicate_insert = 'enable'",
        f"run({ALL}, deduplicate_insert='enable')",
    ),
    Case(
        "deduplication-off",
        "--faults lost-response",
        f"run({ALL}, async_insert=1, compatibility='24.8')",
        "async_insert_deduplicate = 1",
        f"run({ALL}, async_insert=1, compatibility='24.8', async_insert_deduplicate=1)",
    ),
    Case(
        "deduplication-off",
        "--faults lost-response",
        f"run({ALL})",
        "Set replicated_deduplication_window = 1000",
        schema=STAGING.replace(";", " SETTINGS replicated_deduplication_window = 0;"),
        fixed_schema=STAGING,
    ),
    Case(
        "deduplication-off",
        "--faults lost-response",
        f"run({ALL})",
        "non_replicated_deduplication_window",
        schema=PLAIN,
        fixed_schema=WINDOWS,
    ),
    Case(
        "id-not-found",
        "--faults lost-response",
        f"run({ALL})",
        "Give default.events a replicated engine",
        schema=STAGING.replace("Replicated", "", 1).replace(
            ";", " SETTINGS non_replicated_deduplication_window = 9;", 1
        ),
        fixed_schema=STAGING,
    ),
    Case(
        "window-passed",
        "--faults late-retry",
        f"run({ALL})",
        "ReplacingMergeTree",
        fixed_schema=STAGING.replace("MergeTree", "ReplacingMergeTree"),
    ),
    Case(
        "single-copy",
        "--faults lost-disk",
        f"run({ALL})",
        "insert_quorum = 2",
        SEQUENTIAL,
        fixed_options="--faults lost-disk,kill-before-quorum",
    ),
    Case(
        "failed-quorum",
        "--faults kill-before-quorum",
        f"run({ALL}, insert_quorum=2)",
        "insert_quorum_parallel = 0",
        SEQUENTIAL,
    ),
    Case(
        "half-moved",
        "--faults keeper-error-between-commits",
        f"{TWO_PARTS}run('ALTER TABLE stage MOVE PARTITION tuple() TO TABLE events')",
        "copy it with REPLACE PARTITION",
        f"{TWO_PARTS}run({REPLACE!r}); run('ALTER TABLE stage DROP PARTITION tuple()')",
        fixed_options="--faults keeper-error,keeper-error-after,keeper-error-late,kill-after-statement",
    ),
    Case(
        "stale-read",
        "--faults lost-request --statement 3",
        STAGED + "run('ALTER TABLE stage MOVE PARTITION tuple() TO TABLE events')",
        "which overwrites that partition",
        STAGED + f"run(SYNC); run({REPLACE!r}); run('ALTER TABLE stage DROP PARTITION tuple()')",
        fixed_options="--faults lost-request",
    ),
    Case(
        "stranded-part",
        "--faults kill-before-commit --statement 3",
        f"run({ALL}, insert_quorum=3); run({DETACH!r}, alter_sync=2); run({ATTACH!r})",
        "Keep them in another table",
        f"{TWO_PARTS}run({REPLACE!r}); run('ALTER TABLE stage DROP PARTITION tuple()')",
        fixed_options="--faults kill-before-commit,kill-after-statement",
    ),
    Case(
        "uncertain-part",
        "--faults timeout-exceeded-in-commit",
        f"{TWO_PARTS}run({REPLACE!r})",
        "TRUNCATE it and fill it again",
        "attempts(lambda: (once('TRUNCATE stage'), once(values('stage', (1, 2, 3, 4)))))\n"
        f"run('SYSTEM SYNC REPLICA ON CLUSTER default stage'); run({REPLACE!r})",
        explanation="Statement 5 (ALTER TABLE events REPLACE",
    ),
    Case(
        "uncertain-part",
        "--faults cancelled-in-commit",
        f"attempts(lambda: once('SELECT count() FROM events') != '0' or once({ALL}))",
        PART_CHECKS,
        f"def load():\n  while once({PART_CHECKS!r}) != '0': pass\n"
        f"  once('SELECT count() FROM events') != '0' or once({ALL})\nattempts(load)",
    ),
    Case(
        "still-running",
        "--faults keeper-error-late",
        APPENDS.format("1", "append", "once(\"KILL QUERY ON CLUSTER default WHERE query_id = 'append' SYNC\")"),
        "make it safe to repeat",
        APPENDS.format("name = 'n'", "", "0"),
    ),
    Case(
        "unconfirmed-insert",
        "--faults kill-before-async-flush",
        f"run({ALL}, async_insert=1, wait_for_async_insert=0)",
        "wait_for_async_insert = 1",
        f"run({ALL}, async_insert=1, wait_for_async_insert=1)",
    ),
    Case(
        "ignored-view-error",
        "--faults too-many-parts-midway",
        "run(values('stage', (1, 2, 3, 4)), materialized_views_ignore_errors=1)",
        "materialized_views_ignore_errors = 0",
        "run(values('stage', (1, 2, 3, 4)), materialized_views_ignore_errors=0)",
        schema=STAGING + "CREATE MATERIALIZED VIEW v TO events AS SELECT * FROM stage",
        explanation="the view default.v failed with TOO_MANY_PARTS",
    ),
    Case(
        "unknown-status",
        "--faults session-lost-before-commit",
        "insert([{'id': n, 'name': f'n{n}'} for n in (1, 2, 3, 4)])",
        "until it succeeds",
        f"run({ALL})",
    ),
    Case(
        "early-checkpoint",
        "--faults lost-request --restart",
        STATE + f"if not os.listdir(): os.mkdir('done'); once({ALL})",
        "saved before the insert",
        STATE + f"if not os.listdir(): once({ALL}); os.mkdir('done')",
    ),
    Case(
        "skipped-insert",
        "--faults lost-request --position 1",
        "done = 0\nfor _ in 'ab':" + NEXT_BATCH,
        "by acknowledged batches",
        "done = 0\nwhile done < 4:" + NEXT_BATCH,
    ),
    Case(
        "id-not-found",
        "--faults lost-response --clickhouse-version 25.8",
        f"try: once({ALL}, async_insert=1, async_insert_deduplicate=1)\nexcept OSError: run({ALL})",
        "Keep the value of async_insert",
        f"run({ALL}, async_insert=1, async_insert_deduplicate=1)",
    ),
    Case(
        "partial-result",
        "--faults lost-result",
        NATIVE + STREAMS.format(""),
        "discard them and read again",
        NATIVE + STREAMS.format("ids.clear()"),
    ),
    Case(
        "dropped-in-outage",
        "--faults too-many-parts-outage,memory-limit-outage,proxy-503-outage",
        f"try: attempts(lambda: once({ALL}), 3)\nexcept OSError: pass",
        "A limit on attempts must end the program",
        f"run({ALL})",
    ),
    Case(
        "rebuilt-batch",
        "--faults outage-after-statement",
        f"try: attempts(lambda: once({ALL}), 2)\nexcept OSError: [put('events', n) for n in (1, 2, 3, 4)]",
        "Remove that fallback",
        f"run({ALL}, {TOKEN}='1-4')",
        explanation="falls back to sending a batch row by row",
    ),
    Case(
        "select-on-each-replica",
        "--faults lag",
        f'run("{EVENTS.format("ON CLUSTER default")} AS {NUMBERED.removesuffix(" ORDER BY ALL")}")',
        "one INSERT … SELECT",
        f'run("{EVENTS.format("ON CLUSTER default (id UInt64, name String)")}")\n'
        f'run("INSERT INTO events {NUMBERED}")',
        schema=STAGING.replace("events", "other"),
    ),
    Case(
        "changed-rows",
        "--faults lost-request",
        f"names = iter('nm'); attempts(lambda: once({ALL}.replace(\"'n\", \"'\" + next(names))))",
        "Retry with the same values",
        f"run({ALL})",
    ),
    Case(
        "error-under-200",
        "--faults error-under-200",
        f"run({ALL}, send_progress_in_http_headers=1)",
        "DB::Exception",
        f"while 'DB::Exception' in run({ALL}, send_progress_in_http_headers=1): pass",
    ),
    Case(
        "error-under-200",
        "--faults error-under-200 --statement 2",
        f"put('stage', 1, 2, 3, 4); run('{SWAP}', send_progress_in_http_headers=1)",
        "DB::Exception. After an error, do not retry the swap",
        NEW_NAMES.format("ON CLUSTER default"),
        fixed_options="--faults lost-response --statement 3",
    ),
    Case(
        "still-running",
        "--faults late-request",
        f"attempts(lambda: once('SELECT count() FROM events') != '0' or once({ALL}, deduplicate_insert='disable'))",
        "without checking for its rows or sending other writes first. Insert with deduplicate_insert = 'enable'",
        f"run({ALL})",
    ),
    Case(
        "still-running",
        "--faults proxy-504-late --statement 4",
        APPENDS.format("1", "", "0"),
        "KILL QUERY ON CLUSTER",
        APPENDS.format(
            "name = 'n'", "append", "once(\"KILL QUERY ON CLUSTER default WHERE query_id = 'append' SYNC\")"
        ),
    ),
]


@pytest.mark.slow
@pytest.mark.parametrize("case", CASES, ids=[f"{each.kind}: {each.advice[:20]}" for each in CASES])
def test_the_remedy_cures_the_cause(verify, tmp_path, case):
    result = verify(case.options, PIPELINE + case.faulty, case.schema)
    assert (result.exit_code, finding(result)[1]) == (1, case.kind)
    cause = next(run["cause"] for run in failures(result) if run["cause"]["kind"] == case.kind)
    remedy, explanation = cause["remedy"], cause["explanation"]
    assert case.advice in remedy
    assert case.explanation in explanation
    assert words(remedy) <= MOST_WORDS

    (expected := tmp_path / "events.jsonl").write_text("\n".join(json.dumps({"id": n, "name": s}) for n, s in ROWS))
    sync = re.search(r"SYSTEM SYNC REPLICA ON CLUSTER \S+ [\w.]*\w", remedy)
    fixed = f"{PIPELINE}SYNC = {sync and sync[0]!r}\n{case.fixed or case.faulty}"
    options = f"{case.fixed_options or case.options} --expect events={expected}"
    assert finding(verify(options, fixed, case.fixed_schema or case.schema)) == PASSED


def test_only_a_crash_keeps_the_current_release_from_retrying_create_as_select(verify):
    result = verify(
        "--faults too-many-parts,kill-before-commit --position 1 --clickhouse-version current",
        PIPELINE + CREATES_FILLED,
        "",
    )
    assert finding(result) == ("gave up", "interrupted-create")
    (failure,) = failures(result)
    assert "_tmp_replace_" in failure["cause"]["explanation"]


def kinds_in(paths):
    nodes = (node for path in paths for node in ast.walk(ast.parse(path.read_text())))
    texts = (node.value for node in nodes if isinstance(node, ast.Constant))
    return {text for text in texts if isinstance(text, str) and re.fullmatch(r"[a-z]+(-[a-z0-9]+)+", text)}


def test_every_cause_of_wrong_rows_has_a_case():
    """Those of shards, results, checkpoints, flushes, sessions, sources and other clients are elsewhere."""
    kinds = kinds_in([*(JUDGE / "causes").glob("*.py"), JUDGE / "dropped_inserts.py", JUDGE / "tables/shards.py"]) - {
        "gave-up"
    }
    topics = ("shards", "results", "checkpoints", "shared_flushes", "session_causes", "sources", "migrations")
    elsewhere = kinds & kinds_in(
        [next(ROOT.glob(f"tests/clickhouse_sim/verify/**/test_{name}.py")) for name in topics]
    )
    assert kinds == {each.kind for each in CASES} | elsewhere
