"""No form of a report has a secret. All secrets here are made up."""

import io
import json
import sys
import threading
from dataclasses import replace
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
from click.testing import CliRunner

from clickhouse_sim import testing
from clickhouse_sim.access import redaction
from clickhouse_sim.cli.main import main
from clickhouse_sim.verify import invocation
from clickhouse_sim.verify.coverage import Cells, Verdict
from clickhouse_sim.verify.options.errors import BadOptions
from clickhouse_sim.verify.report import Cause, Difference, Report, Run, Split, StatementSummary, Step
from clickhouse_sim.verify.verification import Interrupted
from tests.clickhouse_sim.verify.programs import PRELUDE, TABLE

TOKEN = "demo-Env-T0ken-123"
PAGES = """
import itertools, json
from urllib.error import HTTPError
for page in itertools.count(1):
    try: rows = json.load(urlopen(f"{sys.argv[1]}&page={page}"))
    except HTTPError as error: rows = print("stopping at", error.url, error)
    if not rows: break
    retry(rows)
"""


@pytest.fixture(autouse=True)
def own_secrets(monkeypatch, tmp_path, no_clock_tick):
    for name in ("_KNOWN", "_KEYS", "_TABLES", "_NAMES"):
        monkeypatch.setattr(redaction, name, set())
    monkeypatch.setenv("API_TOKEN", TOKEN)
    monkeypatch.chdir(tmp_path)
    (tmp_path / "schema.sql").write_text(TABLE)


@pytest.fixture
def published(tmp_path):
    """Return the exit code, and the output with the files for JUnit and HTML."""

    def published(*arguments):
        files = ["--schema", "schema.sql", "--junit", "out.xml", "--html", "out.html"]
        result = CliRunner().invoke(main, ["verify", *files, *arguments], catch_exceptions=False)
        return result.exit_code, [result.output, *((tmp_path / name).read_text() for name in ("out.xml", "out.html"))]

    return published


def leaking_report():
    difference = Difference("default.events", (), ("created_at", "name"), 1, 2, 0, 1, 0, (), (f"7\t{TOKEN}",))
    run = Run(
        *("lost-response", 1, Verdict.DUPLICATED, f"load {TOKEN}"),
        cause=Cause("changed-token", f"The token of created_at is '{TOKEN}'.", "Keep it."),
        differences=(difference,),
        steps=(Step("program", "r1", TOKEN, "request", 1, 1),),
        statements=(StatementSummary(1, "r1", "INSERT", "OK", f"Cannot parse {TOKEN[:9]}…"),),
        confirm=TOKEN,
        settle=TOKEN,
    )
    coverage = [Cells("lost-response", Verdict.DUPLICATED)]
    return Report("load", "26.1", 0, runs=[run], notes=[f"It sent {TOKEN}."], coverage=coverage)


@pytest.mark.parametrize("is_interrupted", [False, True])
@pytest.mark.parametrize("output", ["text", "json"])
def test_every_text_of_a_report_and_of_an_early_finding_is_redacted(monkeypatch, published, output, is_interrupted):
    def verify(options, schema, progress, watcher):
        report = leaking_report()
        if watcher:
            watcher.found(report.runs[0])
        if is_interrupted:
            raise Interrupted(report)
        return report

    monkeypatch.setenv("UNIQUE_KEY", "created_at")
    monkeypatch.setattr(invocation, "verify", verify)
    _, texts = published(*(["--format", "json"] if output == "json" else []), "--", "load")
    assert ("Found after" in texts[0]) == (output == "text")
    for text in texts:
        assert "The token of created_at is" in text
        assert "demo-" not in text


def test_the_python_api_returns_and_raises_no_secret(monkeypatch):
    def refuse(*arguments):
        raise BadOptions(f"--setup printed {TOKEN}")

    monkeypatch.setattr(invocation, "verify", lambda *arguments: leaking_report())
    report = testing.verify(["load"])
    assert "demo-" not in json.dumps(report.record())
    assert report.runs[0].differences[0].extra_sample == ("7\t[HIDDEN]",)
    assert report.verdict is report.runs[0].verdict is Verdict.DUPLICATED
    monkeypatch.setattr(invocation, "verify", refuse)
    with pytest.raises(BadOptions, match=r"^--setup printed \[HIDDEN\]$"):
        testing.verify(["load"])


def test_a_secret_that_one_row_names_is_hidden_in_earlier_texts_and_in_merged_reports(published, tmp_path):
    named = Difference("default.events", (), ("body",), 1, 2, 0, 1, 0, (), ('{"api_key": "madeUp-Row-31"}',))
    for part, changes in enumerate([{"output": f"sent madeUp-Row-31 and {TOKEN}"}, {"differences": (named,)}], 1):
        run = Run(
            "lost-response", part, Verdict.DUPLICATED, "load", Cause("changed-token", "It differs.", "Keep it.")
        )
        cells = [Cells("lost-response", Verdict.DUPLICATED, inserts=(part,))]
        report = Report(
            "load", "26.1", 0, runs=[replace(run, **changes)], coverage=cells, split=Split(part, 2, "d", 0)
        )
        (tmp_path / f"{part}.json").write_text(json.dumps(report.record()))
    merged = CliRunner().invoke(main, ["merge-reports", "--format", "json", "--junit", "out.xml", "1.json", "2.json"])
    for text in (merged.output, (tmp_path / "out.xml").read_text()):
        assert "sent [HIDDEN] and [HIDDEN]" in text
        assert "madeUp" not in text


@pytest.mark.parametrize(
    "naming",
    [
        "config={'user': 'loader', 'password': 'madeUp-7Hq2'}",
        '{"api_key": "madeUp-7Hq2"}',
        "connect(host=h, password=madeUp-7Hq2, port=1)",
        "Server=h;Password=madeUp-7Hq2;Database=d",
        "password: madeUp-7Hq2",
        "https://hooks.example.org/notify?token=madeUp%2D7Hq2",
        "postgres://loader:madeUp-7Hq2@db/shop",
        "Authorization: Bearer madeUp-7Hq2",
        "SELECT * FROM s3('bucket', 'id', 'madeUp-7Hq2')",
        "token=madeUp-7Hq2.",
    ],
)
def test_a_secret_is_hidden_before_and_after_the_text_that_names_it(naming, monkeypatch):
    monkeypatch.delenv("PYTEST_CURRENT_TEST")  # it has the parameter
    with redaction.SEEN.collecting():
        assert "7Hq2" not in redaction.redacted(f"auth=('loader', 'madeUp-7Hq2')\n{naming}")
    with redaction.SEEN.collecting():
        redaction.note_output(io.BytesIO(f"starting\n{naming}\n".encode() + b"working\n" * 10_000))
        assert redaction.redacted("used madeUp-7Hq2, or madeUp-…") == "used [HIDDEN], or [HIDDEN]…"
    assert redaction.SEEN.all() == []


@pytest.mark.parametrize(
    ("naming", "word"),
    [
        ("password: incorrect", "incorrect"),
        ("Invalid token: Unauthorized.", "Unauthorized"),
        ("unexpected token: 'DISTINCT'", "DISTINCT"),
        ("{'password': 'default'}", "default"),
        ("password=undefined", "undefined"),
        ("{'password': '********'}", "********"),
        ("password=None, port=1", "None"),
        ("UNIQUE_KEY=customer_id", "customer_id"),
        ("{'password': 'page_views'}", "page_views"),
        ("inserting with token=batch-0001", "batch-0001"),
    ],
)
def test_words_and_names_in_the_place_of_a_secret_stay_visible_elsewhere(naming, word):
    redaction.learn("CREATE TABLE page_views (customer_id UInt64) ENGINE = Log")
    with redaction.SEEN.collecting():
        redaction.SEEN.deduplication_tokens.add("batch-0001")
        redaction.redacted(naming)
        assert redaction.redacted(f"It has {word} twice") == f"It has {word} twice"


CONFIG = {"clickhouse": {"user": "loader", "password": "madeUp-Pw-7Hq2"}, "api_key": "madeUp-Key-91xZ"}
LOGGING = f"""
config = {CONFIG!r}
while error := insert(BATCHES[0], insert_deduplication_token=uuid.uuid4().hex):
    print(MESSAGE, file=sys.stderr)
"""


@pytest.mark.slow
@pytest.mark.parametrize("form", [[], ["--format", "json"]], ids=["text", "json"])
def test_a_secret_of_a_configuration_file_is_hidden_where_the_output_repeats_it(published, tmp_path, form):
    message = """f"auth={tuple(config['clickhouse'].values())}; config={config}; {config['api_key']} was used\""""
    (tmp_path / "load.py").write_text(PRELUDE + LOGGING.replace("MESSAGE", message))
    code, texts = published(*form, "--fail-fast", "--faults", "lost-response", "--", sys.executable, "load.py")
    assert code == 1
    assert "[HIDDEN] was used" in texts[1]
    assert [text for text in texts if "madeUp" in text] == []


@pytest.mark.slow
@pytest.mark.parametrize("jobs", ["1", "2"])
def test_a_secret_that_only_a_right_run_names_is_hidden_in_the_wrong_one(published, tmp_path, jobs):
    message = """config if "TOO_MANY_PARTS" in error else f"{config['api_key']} was used\""""
    (tmp_path / "load.py").write_text(PRELUDE + LOGGING.replace("MESSAGE", message))
    code, texts = published(
        "--jobs", jobs, "--faults", "lost-response,too-many-parts", "--", sys.executable, "load.py"
    )
    assert code == 1
    assert "[HIDDEN] was used" in texts[1]
    assert [text for text in texts if "madeUp" in text] == []


@pytest.mark.slow
def test_a_secret_that_the_setup_names_is_not_in_the_error_of_the_teardown(tmp_path):
    (tmp_path / "setup.sh").write_text("echo created password=madeUp-Pw-7Hq2")
    (tmp_path / "teardown.sh").write_text("echo cannot revoke madeUp-Pw-7Hq2; exit 1")
    with pytest.raises(BadOptions, match=r"cannot revoke \[HIDDEN\]"):
        testing.verify(["true"], "schema.sql", setup="sh setup.sh", teardown="sh teardown.sh")


class Pages(BaseHTTPRequestHandler):
    def do_GET(self):
        page = int(self.path.rpartition("=")[2])
        body = json.dumps([{"id": page}] if page < 3 else []).encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *arguments):
        pass


@pytest.fixture
def api():
    with ThreadingHTTPServer(("127.0.0.1", 0), Pages) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield f"127.0.0.1:{server.server_port}"
        server.shutdown()


@pytest.mark.slow
def test_the_secrets_of_a_url_and_of_options_are_in_no_report(published, api, tmp_path):
    (tmp_path / "pages.py").write_text(PRELUDE + PAGES)
    script = f"{sys.executable} pages.py http://{api}/hooks/purple-horse-staple/items?key=demoKey123"
    command = ["sh", "-c", script, "loader", "--api-key", "demoArg456", "--token", "demoArg789"]
    code, texts = published("--fail-fast", "--faults", "source-503", "--source", api, "--", *command)
    assert code == 1
    for text in texts:
        assert "GET /hooks/[HIDDEN]/items?key=" in text
        assert [secret for secret in ("purple", "staple", "demoKey", "demoArg") if secret in text] == []


@pytest.mark.slow
def test_a_token_of_the_environment_is_not_in_the_quoted_output(published):
    code, texts = published("--", sys.executable, "-c", "import os; raise OSError(os.environ['API_TOKEN'])")
    assert code == 3
    for text in texts:
        assert "OSError: [HIDDEN]" in text
        assert TOKEN not in text


@pytest.mark.slow
@pytest.mark.parametrize("path", [".env", "job/.env.local", "job/test.env"])
def test_the_secrets_of_an_env_file_are_not_in_the_quoted_output(published, tmp_path, path):
    (tmp_path / "job").mkdir()
    lines = [
        'export SHOP_API_KEY="demo8812ab"',
        "DB_PASSWORD = demo7723cd",
        "URL=redis://:demo6634ef@cache",
        "DAY=today1",
    ]
    (tmp_path / path).write_text("\r\n".join(lines))
    (tmp_path / "job/load.py").write_text("raise OSError('?appid=demo8812ab demo7723cd demo6634ef today1')")
    code, texts = published("--", sys.executable, "job/load.py")
    assert code == 3
    for text in texts:
        assert "appid=[HIDDEN] [HIDDEN] [HIDDEN] today1" in text
