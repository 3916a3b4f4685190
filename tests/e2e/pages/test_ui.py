"""`chsim ui` in a browser."""

import subprocess
import sys
from contextlib import contextmanager

import pytest
import urllib3

from clickhouse_sim.inspector.sources.snapshot_file import save
from tests.support.http_cluster import http_cluster
from tests.support.inspected import Tree, get, merge
from tests.support.paths import ROOT

pytestmark = pytest.mark.slow

MARKUP = "\"'><img src=x onerror=fail()>&amp;#%"


@contextmanager
def ui(*options):
    command = [sys.executable, "-m", "clickhouse_sim", "ui", *map(str, options)]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True, cwd=ROOT) as process:
        try:
            yield process.stdout.readline().strip()
        finally:
            process.kill()


@pytest.fixture(scope="module")
def url(tmp_path_factory):
    tree = Tree(f"/{MARKUP}", MARKUP, ("r1", "r2", MARKUP)).behind(last_exception=MARKUP)
    tree.put(f"blocks/{MARKUP}", MARKUP).put(MARKUP, f"</script>{MARKUP}")
    tree.put("log/log-0000000000", get("all_1_1_0").replace("r1", MARKUP))
    busy = Tree("/busy", age=1).behind(is_currently_executing=1)
    busy.queue("r1", merge("all_0_0_0", "all_1_1_0", "all_0_1_1"), is_currently_executing=1)
    busy.report("r1", "merges", result_part_name="all_0_1_1", progress=0.25)
    path = tmp_path_factory.mktemp("ui") / "snapshot"
    save(tree.snapshot(busy), path)
    with ui("--snapshot", path) as url:
        yield url


def shows(page, selector, text):
    page.locator(selector, has_text=text).first.wait_for()


def test_markup_stays_text(page, url):
    page.goto(url)
    for section in ("#tables", "#findings", "#log", "#replicas h2", ".entry", "#parts", "#ids"):
        shows(page, section, MARKUP)
    page.locator("#znodes details details summary", has_text=MARKUP).click()
    shows(page, "#znodes pre", f"</script>{MARKUP}")


def test_choosing_a_table_shows_its_pools(page, url):
    page.goto(url)
    page.select_option("#tables", "/busy")
    shows(page, "#findings", "No findings")
    assert page.locator("dt:text('Fetch pool') + dd").all_inner_texts() == ["idle", "all_1_1_0"]
    assert page.locator("dt:text('Merge pool') + dd").all_inner_texts() == ["all_0_1_1 (25%)", "idle"]


def test_only_reads_of_the_printed_url_are_served(url):
    def status(address, method="GET", **headers):
        return urllib3.request(method, address, headers=headers, timeout=120, retries=False).status

    assert status(f"{url}overview") == 200
    assert status(f"{url.rsplit('/', 2)[0]}/overview") == status(f"{url}table") == 404
    assert status(url, Host="other.test") == status(url, Origin="http://other.test") == 403
    assert status(url, "POST") == 501


def test_a_killed_replica_falls_behind_and_catches_up(page, tmp_path):
    with http_cluster(tmp_path, "--session-timeout", "20") as (chsim, r1, _), ui("--dir", tmp_path) as url:
        table = r1.create()
        page.goto(url)
        shows(page, "#findings", "No findings")
        chsim.run("kill", "r2")
        r1.sql(f"INSERT INTO {table} VALUES (1, 'a')")
        for selector, text in [
            (".pointer", "r1 at 1"),
            (".pointer .inactive", "r2 at 0"),
            ("#parts .expected", "all_0_0_0"),
            ("#ids", "all_0_0_0"),
        ]:
            shows(page, selector, text)
        assert [each["cause"] for each in chsim.records("why", "--replica", "r2")] == ["replica-inactive"]
        chsim.run("start", "r2")
        page.locator("#parts .expected").wait_for(state="detached")
        shows(page, ".pointer .active", "r2 at 1")
        chsim.run("down")
        shows(page, "#error", "out of date")
