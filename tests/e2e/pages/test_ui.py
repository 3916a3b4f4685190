"""`chsim ui` in a browser."""

import re
import shlex
import signal
import subprocess
import sys
from contextlib import contextmanager
from uuid import UUID

import pytest
import urllib3

from clickhouse_sim.inspector.sources.snapshot_file import save
from clickhouse_sim.inspector.sources.system_tables import server_report
from replica.protocol.part_move import PartMove
from replica.protocol.part_name import PartName
from tests.support.http_cluster import http_cluster
from tests.support.inspected import Tree, get, merge
from tests.support.paths import ROOT
from tests.support.znode_trees import Log

pytestmark = pytest.mark.slow

MARKUP = "\"'><img src=x onerror=fail()>&amp;#%"
DISK_FULL = {
    "num_tries": 50,
    "last_exception": "Code: 243. DB::Exception: Cannot reserve 1.00 GiB. (NOT_ENOUGH_SPACE)",
}


@contextmanager
def ui_process(*options):
    command = [sys.executable, "-m", "clickhouse_sim", "ui", *map(str, options)]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True, cwd=ROOT) as process:
        try:
            yield process, process.stdout.readline().strip()
        finally:
            process.kill()


@contextmanager
def ui(*options):
    with ui_process(*options) as (_, url):
        yield url


@pytest.fixture(scope="module")
def url(tmp_path_factory):
    tree = Tree(f"/{MARKUP}", MARKUP, ("r1", "r2", MARKUP)).behind(last_exception=MARKUP)
    tree.put(f"blocks/{MARKUP}", MARKUP).put(MARKUP, f"</script>{MARKUP}")
    tree.put("log/log-0000000000", get("all_1_1_0").replace("r1", MARKUP))
    busy = Tree("/busy", age=1).behind(is_currently_executing=1)
    busy.queue("r1", merge("all_0_0_0", "all_1_1_0", "all_0_1_1"), is_currently_executing=1)
    busy.report("r1", "merges", result_part_name="all_0_1_1", progress=0.25)
    full = Tree("/full", "full")
    for block in range(1, 121):
        full.parts("r1", f"all_{block}_{block}_0").queue("r2", get(f"all_{block}_{block}_0"), **DISK_FULL)
    queue = Log("/ddl").task(f"DROP TABLE `{MARKUP}`", {"b:9000": f"60\n{MARKUP}"}, active=["a:9000"])
    path = tmp_path_factory.mktemp("ui") / "snapshot"
    save(tree.snapshot(busy, full, queue), path)
    with ui("--snapshot", path) as url:
        yield url


def shows(page, selector, text):
    page.locator(selector, has_text=text).first.wait_for()


def test_markup_stays_text(page, url):
    page.goto(url)
    shows(page, "#findings", MARKUP)
    page.locator("#tables a", has_text=MARKUP).click()
    for section in ("h1", "#findings", "#log", "#replicas h2", ".entry", "#parts", "#ids"):
        shows(page, section, MARKUP)
    page.locator("#znodes details details summary", has_text=MARKUP).click()
    shows(page, "#znodes pre", f"</script>{MARKUP}")
    page.locator("#replicas .more a").first.click()
    shows(page, "#entries", MARKUP)
    page.fill("#search", MARKUP)
    page.locator(".results a", has_text="query-0").click()
    shows(page, "#tasks code", MARKUP)
    shows(page, "#tasks .note", MARKUP)


def test_every_entry_is_reached_by_keyboard_and_has_a_url(page, url):
    page.set_viewport_size({"width": 400, "height": 600})
    page.goto(url)
    shows(page, ".cause:first-child .harm", "120 entries blocked")
    for link in (".cause:first-child h3 a", "a:text('All 120 entries')", "a:text('Next')"):
        page.locator(link).first.press("Enter")
    shows(page, "#entries", "queue-119")
    assert page.evaluate("document.documentElement.scrollWidth") == 400
    page.get_by_label("Filter entries").press_sequentially("all_7_7")
    shows(page, "#entries h2", "1 entry")
    page.reload()
    shows(page, "#entries", "queue-6")
    assert page.get_by_label("Filter entries").input_value() == "all_7_7"
    page.go_back()
    shows(page, "#entries", "Page 2 of 2")
    page.goto(f"{url}#table=/gone")
    shows(page, "#error", "no znodes found for table /gone")
    assert page.inner_text("main") == ""


def test_a_refresh_keeps_focus_scroll_position_and_open_groups(page, url):
    overview = urllib3.request("GET", f"{url}overview", timeout=120).json() | {"refresh": 0.05}
    page.route("**/overview?*", lambda route: route.fulfill(json=overview))
    page.set_viewport_size({"width": 400, "height": 300})
    page.goto(url)
    summary = page.locator(".cause", has_text="ddl-task-running").locator("summary")
    summary.press("Enter")
    top = summary.bounding_box()["y"]
    overview["source"] = "refreshed"
    shows(page, "#status", "refreshed")
    assert page.evaluate("scrollY") > 0
    assert summary.bounding_box()["y"] == pytest.approx(top, abs=1)
    overview |= {"groups": overview["groups"][::-1], "source": "reordered"}
    shows(page, "#status", "reordered")
    assert summary.evaluate("node => node === document.activeElement")
    assert page.locator(".cause:has(details:not([open])) h3 b").all_inner_texts() == ["ddl-task-running"]


def test_choosing_a_table_shows_its_pools(page, url):
    page.goto(url)
    page.locator("#tables tr", has_text="/busy").locator("a").first.click()
    shows(page, "#findings", "No findings")
    assert page.locator("dt:text('Fetch pool') + dd").all_inner_texts() == ["idle", "all_1_1_0"]
    assert page.locator("dt:text('Merge pool') + dd").all_inner_texts() == ["all_0_1_1 (25%)", "idle"]


def test_a_quote_of_harmful_advice_has_a_warning_and_the_risk_precedes_the_steps(page, tmp_path):
    error = f"To start anyway, create the znode /t/replicas/r2/flags/force_restore_data {MARKUP}"
    tree = Tree("/t").behind(num_tries=50, last_exception=error)
    queue = Log("/ddl").task("DROP TABLE a", {"a:9000": "0\n", "b:9000": f"231\n{error}"})
    save(tree.snapshot(queue), tmp_path / "snapshot")
    views = ("view=overview", "cause=entry-failing", "table=/t", "view=entries&table=/t", "ddl=/ddl", "q=anyway")
    with ui("--snapshot", tmp_path / "snapshot") as url:
        for view in views:
            page.goto("about:blank")
            page.goto(f"{url}#{view}")
            shows(page, ".caution", "Do not act on the server's advice")
            before_quotes = page.inner_text("main").split("flags/force_restore_data")[:-1]
            assert before_quotes
            assert all("Do not act on the server's advice" in text[-500:] for text in before_quotes), view
    with ui("--snapshot", ROOT / "tests/data/inspector/model-rollback.jsonl.gz", "--stuck-after", 5) as url:
        page.goto(f"{url}#view=overview")
        shows(page, ".cause:first-child h3", "znodes-outdated")
        assert page.locator(".cause:first-child dt:visible").all_inner_texts()[:2] == ["Risk", "Remedy"]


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


def withdraws_its_all_clear(page):
    page.locator("#status", has_text=re.compile(r"Not current: .*, read \d+ s ago")).wait_for(timeout=15_000)
    assert "no findings" not in page.inner_text("main").lower()
    assert "no longer current" in page.inner_text("#findings")


def gives_an_all_clear(page):
    page.locator("#findings .all-clear").wait_for()
    shows(page, "#status", "Live")


def test_an_all_clear_is_shown_only_while_it_is_current(page, tmp_path):
    cluster = http_cluster(tmp_path, "--session-timeout", "60")
    with cluster as (chsim, _, _), ui_process("--dir", tmp_path) as (server, url):
        page.goto(f"{url}#view=overview")
        shows(page, "#hint pre", "chsim sql")
        chsim.run(*shlex.split(page.inner_text("#hint pre"))[1:])
        gives_an_all_clear(page)
        assert page.locator("#hint").count() == 0

        chsim.run("pause", "coordinator")
        withdraws_its_all_clear(page)
        chsim.run("resume", "coordinator")
        gives_an_all_clear(page)

        page.locator("#tables a").first.click()
        shows(page, "#replicas", "r1")
        gives_an_all_clear(page)
        server.send_signal(signal.SIGSTOP)
        withdraws_its_all_clear(page)
        server.send_signal(signal.SIGCONT)
        gives_an_all_clear(page)

        page.check("#pause")
        withdraws_its_all_clear(page)


def test_every_partition_is_reached_in_its_order(page, tmp_path):
    ids = [str(number) for number in range(-2, 48)]
    parts = [f"{each}_0_0_0" for each in ids]
    tree = Tree("/t").parts("r1", *parts).parts("r2", *parts[:-1]).queue("r2", get(parts[-1]))
    save(tree.snapshot(), tmp_path / "snapshot")
    with ui("--snapshot", tmp_path / "snapshot") as url:
        page.goto(f"{url}#table=/t")
        shows(page, "#parts .note", "Other pages with expected parts: 3")
        seen = page.locator(".partition small").all_inner_texts()
        for number in (2, 3):
            page.locator("#parts a:text('Next')").first.click()
            shows(page, "#parts", f"Page {number} of 3")
            seen += page.locator(".partition small").all_inner_texts()
    assert [text for text in seen if text != "Partition all"] == [f"Partition {each}" for each in ids]


def test_each_statement_of_a_remedy_can_be_copied(page, url):
    overview = urllib3.request("GET", f"{url}overview", timeout=120).json()
    steps = [{"text": "On r1, run:", "code": [f"SELECT {MARKUP};", "SELECT 2;"]}]
    overview["groups"][0]["rows"][0]["first_choice"] = {"before": [], "steps": steps, "note": "Then wait."}
    page.route("**/overview?*", lambda route: route.fulfill(json=overview))
    page.goto(url)
    remedy = page.locator("dt:text('Remedy') + dd").first
    remedy.wait_for()
    assert remedy.locator("pre").all_inner_texts() == [f"SELECT {MARKUP};", "SELECT 2;"]
    assert remedy.inner_text().startswith("On r1, run:")
    assert remedy.inner_text().endswith("Then wait.")


def test_an_alternative_stands_apart_and_all_its_statements_are_selected_at_once(page, tmp_path):
    first, *others = (Tree(f"/t{number}", f"t{number}").stop("r2") for number in range(40))
    save(first.parts("r2", "all_1_1_0").snapshot(*others), tmp_path / "snapshot")
    with ui("--snapshot", tmp_path / "snapshot") as url:
        page.goto(url)
        remedy = page.locator(".cause", has_text="replica-inactive").locator("dt:text('Remedy') + dd").inner_text()
        assert (remedy.startswith("Start r2."), "DROP" in remedy) == (True, False)
        alternative = page.locator(".alternative", has_text="If it is gone for good").last
        assert "all_1_1_0" in alternative.locator(".risk").inner_text()
        alternative.locator("pre").click()
        assert page.evaluate("getSelection().toString()").count("SYSTEM DROP REPLICA 'r2'") == 40
        assert "--format" not in page.inner_text("main")


def test_a_replica_without_znodes_has_a_card(page, tmp_path):
    tree = Tree("/t").report("r1", "mutations").report("r2", "mutations").remove("replicas/r2")
    tree.servers["r2"]["replicas"][0]["is_readonly"] = 1
    save(tree.snapshot(), tmp_path / "snapshot")
    with ui("--snapshot", tmp_path / "snapshot") as url:
        page.goto(f"{url}#table=/t")
        shows(page, "#replicas", "r1")
        assert page.locator("#replicas h2").all_inner_texts() == ["r1 active", "r2 no znodes"]


@pytest.mark.parametrize(
    ("age", "pulse", "banner"),
    [
        (40, {"json": {}}, ""),
        (80, {"json": {}}, "the next read of ch1 is overdue"),
        (40, {"status": 503, "body": "ch1 is gone"}, "ch1 is gone"),
        (40, None, "no response from ch1"),
    ],
)
def test_the_all_clear_of_a_slow_cluster_needs_a_pulse_and_a_read_in_time(page, url, age, pulse, banner):
    overview = urllib3.request("GET", f"{url}overview", timeout=120).json()
    overview |= {"groups": [], "source": "ch1", "refresh": 10, "lifetime": 60, "now": overview["time"] + age}
    page.route("**/overview?*", lambda route: route.fulfill(json=overview))
    page.route("**/pulse?*", lambda route: pulse and route.fulfill(**pulse))
    page.goto(url)
    shows(page, "#status", "Not current" if banner else "Live")
    page.locator("#error", has_text=banner).wait_for(state="visible" if banner else "hidden")
    assert page.inner_text("#findings").startswith("Unknown" if banner else "No findings")


def test_the_banner_is_in_view_and_says_what_has_stopped(page, tmp_path):
    page.set_viewport_size({"width": 800, "height": 200})
    with http_cluster(tmp_path) as (chsim, r1, _), ui_process("--dir", tmp_path) as (server, url):
        r1.create()
        page.goto(url)
        page.locator("#znodes").scroll_into_view_if_needed()
        chsim.run("down")
        shows(page, "#error", "chsim up")
        server.kill()
        shows(page, "#error", "chsim ui has stopped")
        assert page.evaluate("scrollY") > 200
        assert page.locator("#error").bounding_box()["y"] == 0


def test_shards_send_queues_and_moves(page, tmp_path):
    move = PartMove(1, 1, str(UUID(int=1)), PartName.parse("all_0_0_0"), str(UUID(int=2)), "/02/t")
    first = Tree("/01/t").put("part_moves_shard/task-0000000000", move.to_bytes().decode())
    snapshot = first.snapshot(Tree("/02/t", "t", ("r3", "r4")))
    queue = {"database": "default", "table": MARKUP, "data_path": "/q/shard2_all_replicas/", "broken_data_files": 1}
    snapshot.servers.append(server_report("r9", {"distribution_queue": [queue]}))
    save(snapshot, tmp_path / "snapshot")
    with ui("--snapshot", tmp_path / "snapshot") as url:
        page.goto(url)
        shows(page, "#send-queues", MARKUP)
        shows(page, "#findings", "send-queue-broken")
        shows(page, "#part-moves", "SYNC_SOURCE")
        shows(page, "#shards", "r1, r2 | r3, r4")
