"""Small loaders that are wrong on ClickHouse after one fault, each with a version that follows verify's remedy.

Usage: python loaders.py NAME. Each must leave the row (1, 'new') in `t`. CLICKHOUSE_URL is the address of a load
balancer, or lists the replicas.
"""

import os
import sys
import time
from urllib.error import HTTPError
from urllib.parse import urlencode
from urllib.request import urlopen

SCHEMA = """
CREATE TABLE t (p UInt16, k String) ENGINE = ReplicatedMergeTree('/faults/{database}/t', '{replica}')
PARTITION BY p ORDER BY tuple() SETTINGS replicated_max_ratio_of_wrong_parts = 1;
CREATE TABLE u (p UInt16, k String) ENGINE = ReplicatedMergeTree('/faults/{database}/u', '{replica}')
PARTITION BY p ORDER BY tuple() SETTINGS replicated_max_ratio_of_wrong_parts = 1;
"""
URLS = os.environ.get("CLICKHOUSE_URL", "").split(",")
INTO_T, INTO_U = "INSERT INTO t VALUES (1, 'new')", "INSERT INTO u VALUES (1, 'new')"
REPLACE = "ALTER TABLE t REPLACE PARTITION 1 FROM u"


class Failed(Exception):
    pass


def sql(text, **settings):
    settings = {"async_insert": 0, "database": os.environ.get("LOADER_DATABASE", "default"), **settings}
    try:
        with urlopen(f"{URLS[0]}/?{urlencode(settings)}", text.encode(), timeout=60) as response:
            return response.read().decode().strip()
    except HTTPError as error:
        raise Failed(error.read().decode()) from None
    except OSError as error:
        next_replica()
        raise Failed(repr(error)) from None


def next_replica():
    URLS.append(URLS.pop(0))


def persist(action):
    while True:
        try:
            return action()
        except Failed as error:
            print("again after", str(error)[:80].strip())
            time.sleep(0.05)


def together(*texts, **settings):
    """Repeat all the statements until they succeed in a row."""
    persist(lambda: [sql(text, **settings) for text in texts])


def quorum():
    together(INTO_T, insert_quorum=2)


def sequential_quorum():
    together(INTO_T, insert_quorum=2, insert_quorum_parallel=0)


def moves():
    """A second move should find nothing to move."""
    together("TRUNCATE TABLE u", INTO_U)
    together("SYSTEM SYNC REPLICA u", "ALTER TABLE u MOVE PARTITION 1 TO TABLE t")


def replaces():
    together("TRUNCATE TABLE u", INTO_U, max_execution_time=2)
    together("SYSTEM SYNC REPLICA u", REPLACE)
    together("ALTER TABLE u DROP PARTITION 1")


def stages():
    """It starts over only after error 319."""
    while True:
        try:
            sql(INTO_U, max_execution_time=2)
            break
        except Failed as error:
            together("TRUNCATE TABLE u" if "Code: 319" in str(error) else "SYSTEM SYNC REPLICA u")
    together("SYSTEM SYNC REPLICA u", REPLACE)


def attaches():
    """It keeps to one replica, as a maintenance script would."""
    del URLS[1:]
    together(INTO_T)
    together("SYSTEM SYNC REPLICA t", "ALTER TABLE t DETACH PARTITION 1", alter_sync=2)
    together("SYSTEM SYNC REPLICA t", "ALTER TABLE t ATTACH PARTITION 1")


def _insert_if_missing():
    if sql("SELECT count() FROM t") == "0":
        sql(INTO_T, max_execution_time=2)


def reads_back():
    persist(_insert_if_missing)


def reads_back_after_the_check():
    def load():
        while sql("SELECT sum(parts_to_check) FROM system.replicas WHERE database = currentDatabase()") != "0":
            time.sleep(0.5)
        _insert_if_missing()

    persist(load)


def _update(condition):
    """After an error, it ends the query, and looks on another replica whether the mutation was recorded."""

    def update():
        sql("SYSTEM SYNC REPLICA t")
        if sql("SELECT count() FROM system.mutations WHERE database = currentDatabase()") != "0":
            return
        try:
            sql(f"ALTER TABLE t UPDATE k = k || 'w' WHERE {condition}", query_id="update")
        except Failed:
            together("KILL QUERY WHERE query_id = 'update' SYNC", kill_throw_if_noop=0)
            next_replica()
            raise

    together("INSERT INTO t VALUES (1, 'ne')")
    persist(update)


def checks_its_update():
    _update("1")


def repeats_a_safe_update():
    _update("k = 'ne'")


if __name__ == "__main__":
    globals()[sys.argv[1]]()
