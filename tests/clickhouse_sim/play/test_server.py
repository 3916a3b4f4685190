"""Only the page itself can act."""

import json

import pytest
import urllib3

from clickhouse_sim.play.runs import free_cluster
from tests.support.stories import serving, steps_in

KILL = {"scenario": free_cluster(2), "step": 0, "line": "r1 is killed"}
JSON = {"Content-Type": "application/json"}


@pytest.fixture(scope="module")
def server():
    with serving(None) as server:
        yield server


def post(url, body, headers=JSON):
    return urllib3.request("POST", url, body=body if isinstance(body, str) else json.dumps(body), headers=headers)


def test_an_action_needs_the_token_and_the_pages_own_origin(server):
    origin = f"http://127.0.0.1:{server.server_port}"
    assert server.server_address[0] == "127.0.0.1"
    response = post(f"{server.url}act", KILL, {**JSON, "Origin": origin})
    assert steps_in(response.json())[1]["sentences"] == ["Crash: r1 is killed"]
    assert post(f"{origin}/act", KILL).status == 404
    assert post(f"{origin}/{'0' * 24}/act", KILL).status == 404
    assert urllib3.request("GET", f"{origin}/").status == 404
    assert post(f"{server.url}act", KILL, {**JSON, "Origin": "http://other.example"}).status == 403
    assert post(f"{server.url}act", KILL, {**JSON, "Host": "other.example"}).status == 403
    assert post(f"{server.url}act", KILL, {"Content-Type": "text/plain", "Origin": origin}).status == 415


@pytest.mark.parametrize(
    ("route", "body", "problem"),
    [
        ("act", "{", "does not understand"),
        ("act", {**KILL, "step": "0"}, "does not understand"),
        ("other", KILL, "does not understand"),
        ("run", {"scenario": ""}, "the scenario is empty"),
        ("run", {"scenario": "Title\nalice asks r1: SELECT '\ud800'"}, "not UTF-8"),
        ("repeat", {**KILL, "client": "alice", "replica": "r1"}, "Insert a row first"),
    ],
)
def test_a_bad_request_gets_a_message(server, route, body, problem):
    response = post(server.url + route, body)
    assert response.status == 400
    assert problem in response.data.decode()
