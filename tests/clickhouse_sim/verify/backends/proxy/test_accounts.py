"""A missing grant is named, whether the program or verify itself needs it."""

import json

import pytest

from tests.clickhouse_sim.verify.backends.proxy.support import CLIENTS, PLAIN, Deployment
from tests.support import clickhouse_18, clickhouse_26

pytestmark = pytest.mark.slow

GUIDE = [
    "GRANT ALL ON scratch.*",
    "GRANT ALL ON _chsim_verify_scratch.*",
    "GRANT SELECT ON system.*",
    "GRANT TABLE ENGINE ON *",
]
FLUSH = "SYSTEM FLUSH ASYNC INSERT QUEUE"
ACCOUNTS = {
    "guide": GUIDE,
    "flushing": [*GUIDE, f"GRANT {FLUSH} ON *.*"],
    "no_parts": [*GUIDE, "REVOKE SELECT ON system.parts"],
    "no_engines": GUIDE[:-1],
    "no_merges": [*GUIDE, "REVOKE SYSTEM MERGES ON scratch.*"],
}
INSERTS = CLIENTS["http"] + "put('events', 1)"
QUEUES = CLIENTS["http"] + "put('events', 1, async_insert=1, wait_for_async_insert=0)"
LOGS_IN = """
import urllib.parse
account = {name: os.environ[f"CLICKHOUSE_{name.upper()}"] for name in ("user", "password", "database")}
encode = urllib.parse.urlencode
urllib.parse.urlencode = lambda settings: encode(settings | account)
"""


def user(name, grants):
    queries = "".join(f"<query>{grant}</query>" for grant in grants)
    return (
        f"<{name}><password>secret</password><networks><ip>127.0.0.1</ip></networks><profile>default</profile>"
        f"<grants>{queries}</grants></{name}>"
    )


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    clickhouse_26.require_reference()
    users = f"<users>{''.join(user(name, grants) for name, grants in ACCOUNTS.items())}</users>"
    with clickhouse_26.replicas(tmp_path_factory.mktemp("reference"), 1, users=users) as (server,):
        yield server


@pytest.fixture
def verify_as(verify, server):
    def verify_as(name, program):
        url = f"http://{name}:secret@127.0.0.1:{server.http_port}"
        return verify(f"--against {url} --database scratch --faults lost-request", LOGS_IN + program, PLAIN)

    with Deployment([clickhouse_18.url_of(server)]):
        yield verify_as


@pytest.mark.parametrize(("name", "program"), [("guide", INSERTS), ("flushing", QUEUES)], ids=["plain", "queued"])
def test_the_grants_of_the_guide_give_a_verdict(verify_as, name, program):
    assert json.loads(verify_as(name, program).stdout)["verdict"] == "exactly once"


@pytest.mark.parametrize(
    ("name", "grant"),
    [("guide", FLUSH), ("no_parts", "system.parts"), ("no_merges", "MERGES"), ("no_engines", "TABLE ENGINE")],
)
def test_a_grant_that_verify_needs_is_a_usage_error(verify_as, name, grant):
    result = verify_as(name, QUEUES)
    assert result.exit_code == 2
    assert grant in result.stderr


def test_a_grant_that_the_program_needs_is_named(verify_as):
    (run,) = json.loads(verify_as("guide", CLIENTS["http"] + "once('SYSTEM FLUSH LOGS')").stdout)["runs"]
    assert "SYSTEM FLUSH LOGS ON *.*" in run["cause"]["explanation"]
    assert "that grant" in run["cause"]["remedy"]
