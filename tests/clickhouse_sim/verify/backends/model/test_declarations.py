"""`chsim verify` with a schema that declares special tables, users and roles."""

import json

import pytest

from tests.clickhouse_sim.verify.programs import TABLE, finding

pytestmark = pytest.mark.slow


def test_a_note_names_what_has_no_effect(verify):
    schema = (
        f"{TABLE}; CREATE ROLE r; CREATE TABLE radio (k UInt8) ENGINE = Kafka; CREATE TABLE s (k UInt8) ENGINE = Set;"
        "INSERT INTO s VALUES (1); CREATE TABLE locks (k UInt8) ENGINE = KeeperMap('/locks') PRIMARY KEY k"
    )
    report = json.loads(verify("--faults lost-request --position 1", "retry(EVENTS)", schema).stdout)
    assert report["rows"] == {"default.events": 6, "default.s": 1}
    assert report["notes"] == ["These declarations have no effect: Kafka table default.radio and role r."]
    assert report["exit_code"] == 0


def test_a_retry_duplicates_the_rows_of_a_join_table(verify):
    schema = f"{TABLE.replace('events', 'model')}; CREATE TABLE events AS model ENGINE = Join(ALL, LEFT, id)"
    assert finding(verify("--faults lost-response", "retry(EVENTS)", schema))[0] == "duplicated"


def test_an_assertion_sees_each_row_of_a_keeper_map_once(verify):
    schema = f"{TABLE}; CREATE TABLE m (k UInt8) ENGINE = KeeperMap('/m') PRIMARY KEY k; INSERT INTO m VALUES (1)"
    options = "--faults lost-request --position 1 --assert SELECT(count()=1)FROM`m`"  # options are split at spaces
    assert verify(options, "retry(EVENTS)", schema).exit_code == 0
