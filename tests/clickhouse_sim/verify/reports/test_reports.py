"""The text, HTML and JUnit forms of a report."""

import re
from dataclasses import replace
from xml.etree import ElementTree

import pytest

from clickhouse_sim.verify.coverage import Cells, Verdict
from clickhouse_sim.verify.invocation import report_text
from clickhouse_sim.verify.report import Cause, Report, RequestSummary, Run, StatementSummary, Step
from clickhouse_sim.verify.reports.history import history_lines
from clickhouse_sim.verify.reports.html_report import html_page
from clickhouse_sim.verify.reports.junit_report import junit_xml
from clickhouse_sim.verify.reports.tracebacks import error_lines
from clickhouse_sim.verify.verification import _NOT_RUN

PASS = Run("", 0, Verdict.EXACTLY_ONCE, "again")
CLOSED = "a closed connection"


def statement(sql, outcome="OK", replica="r1", **fields):
    return StatementSummary(0, replica, sql, outcome, **fields)


def reads(count):
    return [statement(f"SELECT {number}") for number in range(count)]


def failure(*statements, verdict=Verdict.LOST, **fields):
    numbered = tuple(replace(each, number=number) for number, each in enumerate(statements, start=1))
    steps = [
        step
        for each in numbered
        for step in (
            Step("program", each.replica, each.sql, "request", 0, each.number),
            Step(each.replica, "program", each.outcome, "response", 0, each.number),
        )
    ]
    cause = Cause("kind", "Why.", "Fix.")
    fields["gap"] = "gave-up" if verdict is Verdict.GAVE_UP else ""
    return Run("outage", 0, verdict, "again", cause, steps=tuple(steps), statements=numbered, **fields)


def report(*runs, coverage=(), **fields):
    runs = [PASS, *runs]
    cells = [Cells(run.fault, run.verdict, run.gap, statements=(run.statement or 1,)) for run in runs[1:]]
    made = Report("load", "26.11", 0, coverage=[Cells("", PASS.verdict), *cells, *coverage], **fields)
    made.set_runs(runs)
    return made


def listed(run):
    return report_text(report(run)).partition("  Statements:\n")[2].partition("  Repeat:")[0].splitlines()


def diagram(run):
    return re.findall("<p>(.*?)</p></li>", html_page(report(run)))


@pytest.mark.parametrize(
    ("renumbered", "heading"),
    [((), "outage at statement 1"), (("statement 2",), "outage at statement 1 (statement 2 in this run)")],
)
def test_a_heading_also_has_the_number_that_the_cause_uses(renumbered, heading):
    run = failure(*reads(1), statement("INSERT INTO t", CLOSED, fault="outage"), statement=1, renumbered=renumbered)
    assert f"\nLOST: {heading}\n" in report_text(report(run))
    assert f"<summary>{heading}: lost</summary>" in html_page(report(run))
    assert ("Repeat counts as in the run without faults" in junit_xml(report(run))) == bool(renumbered)


def test_a_stale_read_has_a_colour_of_its_own():
    run = failure(statement("INSERT INTO t", CLOSED, fault="outage"), statement("SELECT", stale=("t",)), *reads(1))
    page = html_page(report(run))
    assert ["stale" in style for style in re.findall('<li class="(.*?)"', page)] == [0, 0, 1, 1, 0, 0]
    assert re.findall('<tr class="(.*?)"', page) == ["fault", "stale"]
    assert ".statements .stale, div.sequence li.stale {" in page


@pytest.mark.parametrize(
    ("text", "shown"),
    [
        ("Columns `a`, `b c` changed.", "Columns <code>a</code>, <code>b c</code> changed."),
        ("`<img>` & <b>", "<code>&lt;img&gt;</code> &amp; &lt;b&gt;"),
        ("(INSERT INTO `eve…) changed `id`.", "(INSERT INTO `eve…) changed <code>id</code>."),
    ],
)
def test_names_in_backticks_are_shown_as_code(text, shown):
    run = replace(failure(), cause=Cause("kind", text, text))
    assert html_page(report(run, notes=[text])).count(shown) == 3


@pytest.mark.parametrize("gap", ["not-run", "behind-finding"])
def test_cells_that_a_finding_made_unnecessary_are_no_open_gap(gap):
    whole = report(failure(), coverage=[Cells("lag", Verdict.INCONCLUSIVE, gap, statements=(1,))])
    assert '<td class="skipped" title="lag: not run after a finding">-</td>' in html_page(whole)
    suite = ElementTree.fromstring(junit_xml(whole))
    assert [suite.get(name) for name in ("failures", "errors", "skipped")] == ["1", "0", "1"]


def test_a_short_run_is_shown_whole_with_repeats_collapsed():
    attempts = [statement("INSERT INTO t", CLOSED, f"r{1 + n % 2}", fault="outage") for n in range(10)]
    run = failure(
        statement("SELECT max(id)\n  FROM t", stale=("t",)),
        *attempts,
        statement("INSERT INTO t", "OK, deduplicated", inserts=(2, 3)),
        statement("GRANT", "NOT_IMPLEMENTED", error="GRANT is not supported"),
    )
    assert listed(run) == [
        "       1  r1     SELECT max(id) FROM t -> OK [stale: t]",
        "    2-11  r1,r2  INSERT INTO t -> a closed connection [10 times; fault: outage]",
        "      12  r1     INSERT INTO t -> OK, deduplicated [inserts 2-3]",
        "      13  r1     GRANT -> NOT_IMPLEMENTED",
        "                 Refused: GRANT is not supported",
    ]
    assert diagram(run)[1:6] == [
        "Statement 1. r1 to program: OK [stale: t]",
        "Statement 2. program to r1: INSERT INTO t",
        "Statement 2. r1 to program: a closed connection",
        "… The same statement and outcome, 8 more times",
        "Statement 11. program to r2: INSERT INTO t",
    ]


@pytest.mark.parametrize(
    "notable",
    [
        statement("delete FROM t WHERE a = '--'"),
        statement("ALTER TABLE t REPLACE PARTITION 1 FROM s"),
        statement("EXCHANGE TABLES a AND t"),
        statement("INSERT INTO t SELECT * FROM s"),
        statement("INSERT INTO t", "OK, deduplicated"),
        statement("SELECT * FROM t", stale=("t",)),
    ],
    ids=lambda each: each.sql[:20],
)
def test_a_long_run_keeps_what_explains_a_loss(notable):
    run = failure(*reads(20), notable, *reads(60), statement("SELECT", CLOSED, fault="outage"), *reads(20))
    assert [line.split()[0] for line in listed(run)] == ["…", "21", "…", "80", "81", "82", "83", "84", "…"]
    assert listed(run)[2] == "     …  58 statements not shown"
    assert [text.split(".")[0] for text in diagram(run)[:3]] == ["… 20 statements not shown", *["Statement 21"] * 2]


def test_long_sql_keeps_its_tables():
    columns = ", ".join(f"`column_{number}`" for number in range(9))
    run = failure(statement(f"INSERT INTO t({columns}) SELECT {columns} FROM s"))
    assert listed(run) == ["    1  r1  INSERT INTO t(…) SELECT … FROM s -> OK"]


def test_the_list_is_bounded_and_counts_the_removals_that_it_hides():
    drops = [statement(f"DROP TABLE t{number}") for number in range(500)]
    lines = listed(failure(*drops, statement("SELECT", CLOSED, fault="outage")))
    assert (len(lines), lines[0].strip()) == (25, "…  477 statements not shown, 477 of which can remove rows")


def test_a_loop_does_not_crowd_out_other_statements():
    loop = [statement("SELECT 1"), statement("INSERT INTO t", CLOSED, fault="outage")] * 30
    assert "DELETE FROM t" in listed(failure(statement("DELETE FROM t"), *loop))[0]


def test_the_users_text_is_escaped_everywhere():
    text = "<img>\x1b[2J\nPASSED <img>"
    bad = statement(f"SELECT '{text}'", "BAD", error=text, stale=("<img>",))
    run = failure(bad, verdict=Verdict.GAVE_UP, output=text, schedule="<img>")
    whole = report(run, refused=[bad], sent=[replace(bad, number=1)], notes=[text])
    assert not re.search("\x1b|^PASSED", report_text(whole), re.MULTILINE)
    assert not re.search("\x1b|<img>", html_page(whole))
    assert "SELECT '<img>" in ElementTree.fromstring(junit_xml(whole)).find(".//error").text


def test_a_pass_names_refusals_assumptions_and_accepted_gaps():
    refused = replace(statement("SYSTEM X", "SYNTAX_ERROR", error="Bad"), number=2)
    whole = report(
        replace(PASS, fault="lost-request", statement=3),
        failure(verdict=Verdict.GAVE_UP, statement=4),
        coverage=[Cells("lost-request", Verdict.INCONCLUSIVE, "not-selected", statements=(1, 2))],
        accepted=["gave-up", "not-selected"],
        refused=[refused, replace(refused, number=5)],
        assumed=["failover routing", "one shard"],
    )
    assert report_text(whole, verbose=True).splitlines()[2:] == [
        "  no fault                      1 right",
        "  lost-request                  1 right",
        "  outage                        1 accepted (gave-up)",
        "",
        "Refused without a fault: statement 2, SYSTEM X -> Bad (SYNTAX_ERROR)",
        "Assumed:",
        "  - failover routing",
        "  - one shard",
        "PASSED: the same rows as without faults in 2 cells (2 runs). "
        "Accepted without a check: 1 cell with the gap gave-up, 2 cells that the options leave out.",
    ]
    rows = re.findall("<tr><th title.*?</tr>", html_page(whole))
    assert [re.sub("(<.*?>| )+", " ", row).strip() for row in rows] == [
        "Statement 1 and 1 more ·",
        "Statement 3 ✓",
        "Statement 4 ·",
    ]
    suite = ElementTree.fromstring(junit_xml(whole))[0]
    assert [suite.get(name) for name in ("tests", "errors", "skipped")] == ["4", "0", "2"]
    assert suite.find("testcase[skipped]").get("name") == "outage at statement 4"


def test_the_retry_that_succeeds_is_shown_however_far_it_is():
    failed = replace(statement("INSERT INTO t", "a closed connection", fault="late-request"), inserts=(1,))
    lines = listed(failure(failed, *reads(20), statement("INSERT INTO t", "OK, 2 rows"), *reads(20)))
    assert sum("INSERT INTO t" in line for line in lines) == 2


def test_a_pass_fits_in_ten_lines():
    whole = report(assumed=["one shard", *"abcde"], notes=["First.", "Second.", "Third.", "Fourth."])
    assert report_text(whole).splitlines()[1:-1] == [
        "Note: First.",
        "Note: Second.",
        "Note: Third.",
        "Assumed: one shard (--verbose has 1 more note and 2 more assumptions)",
        "  - a",
        "  - b",
        "  - c",
    ]
    for complete in (report_text(whole, verbose=True), html_page(whole), junit_xml(whole)):
        assert "Fourth." in complete
        assert "- e" in complete


def test_a_cell_without_a_run_fails_every_report():
    whole = report(coverage=[Cells("outage", Verdict.INCONCLUSIVE, "not-run", inserts=(1, 2))])
    assert report_text(whole).splitlines()[-1].startswith("NOT VERIFIED")
    assert ElementTree.fromstring(junit_xml(whole)).get("errors") == "1"
    assert 'class="exit-3" title="outage: open (not-run)"' in html_page(whole)


@pytest.mark.parametrize(
    ("stated", "shown"),
    [
        ([], "the same rows as without faults in"),
        (["--assert"], "the same rows as without faults, and every --assert held, in"),
        (["--expect"], "every row of --expect was stored exactly once in"),
    ],
)
def test_a_pass_says_what_was_shown(stated, shown):
    assert report_text(report(stated=stated)).splitlines()[-1] == f"PASSED: {shown} 1 cell (1 run)."


PYTHON = """Traceback (most recent call last):
  File "a.py", line 1, in <module>
    send()
OSError: reset

The above exception was the direct cause of the following exception:

Traceback (most recent call last):
  File "a.py", line 3, in <module>
    load()
    ^^^^^^
LoadError: no connection"""
GROUP = """  + Exception Group Traceback (most recent call last):
  |   File "a.py", line 1, in <module>
  | ExceptionGroup: tasks (1 sub-exception)
  +-+---------------- 1 ----------------
    | Traceback (most recent call last):
    |   File "a.py", line 2, in send
    |     post()
    | OSError: reset
    +------------------------------------"""
NODE = """TypeError: fetch failed
    at async file:///a.mjs:1:1 {
  [cause]: SocketError: other side closed
      at Socket.onEnd (node:internal/x:1:2)
      at Socket.emit (node:events:3:4) {
    code: 'UND_ERR_SOCKET'
  }
}

Node.js v20.1.0"""
JAVA = """Exception in thread "main" java.lang.RuntimeException: load failed
\tat Main.main(Main.java:5)
Caused by: java.io.IOException: reset
by the peer
\tat java.base/sun.nio.ch.Net.poll(Native Method)
\tat Main.send(Main.java:9) ~[main.jar:1]
\t... 1 more"""
GO = """panic: write: EOF

goroutine 1 [running]:
main.main()
\t/src/main.go:9 +0x1d
exit status 2"""
SERVER = """
DB::Exception: Unknown identifier: x. Stack trace:

0. DB::Exception::Exception(int) @ 0x000000000cf7c73b
1. /lib/libc.so.6(+0x1098ec) [0x7fb9b83278ec]"""
OUTPUTS = {
    "python, with the server's stack": (PYTHON + SERVER, ["LoadError: no connection", SERVER.splitlines()[1]]),
    "python": (PYTHON, ["LoadError: no connection"]),
    "python, long message": (PYTHON + "\n\ndetail\nCode: 242", ["LoadError: no connection", "Code: 242"]),
    "python group": (GROUP, ["OSError: reset"]),
    "node": (NODE, ["[cause]: SocketError: other side closed"]),
    "java": (JAVA, ["Caused by: java.io.IOException: reset"]),
    "go": (GO, ["panic: write: EOF"]),
    "plain": ("\n".join("abcdefg"), list("cdefg")),
    "none": ("", []),
}


@pytest.mark.parametrize(("output", "expected"), OUTPUTS.values(), ids=OUTPUTS)
def test_a_stack_trace_is_folded(output, expected):
    assert error_lines(output) == expected


def test_only_the_files_keep_the_frames():
    whole = report(failure(verdict=Verdict.GAVE_UP, output=PYTHON))
    assert re.findall("Output: .*", report_text(whole)) == ["Output: LoadError: no connection"]
    assert "<samp>LoadError: no connection</samp></summary><pre>Traceback" in html_page(whole)
    assert "line 3, in" in junit_xml(whole)


def test_requests_near_a_fault_are_shown_even_if_their_statements_are_not():
    sent = [StatementSummary(number, "r1", f"SELECT {number}", "OK") for number in range(1, 61)]
    sent[49] = replace(sent[49], fault="lost-request")
    requests = [RequestSummary(number, "db", f"GET /{number}", "status 200") for number in range(1, 46)]
    run = Run("lost-request", 0, Verdict.LOST, "", statements=tuple(sent), requests=tuple(requests))
    lines = [line.strip() for line in history_lines(run)]
    assert lines[1:3] == ["…  16 statements not shown; 15 requests not shown", "to db: GET /16 -> status 200"]
    assert lines[-8:-6] == ["to db: GET /45 -> status 200", "…  2 statements not shown"]


def test_a_report_without_a_result_says_so():
    interrupted = Report("load", "26.11", 0, coverage=[_NOT_RUN])
    assert report_text(interrupted).strip().endswith("NOT VERIFIED: no cell has a result.")
