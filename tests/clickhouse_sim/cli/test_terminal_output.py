"""Data cannot control the terminal or a spreadsheet, and the progress bar leaves results intact."""

import contextlib
import json
import os
import pty
import subprocess
import sys
from decimal import Decimal

import pyte
import pytest
from click.testing import CliRunner

from clickhouse_sim.cli.main import main
from clickhouse_sim.cli.output.listing import Branch, Listing
from clickhouse_sim.cli.output.output_formats import FORMATS
from clickhouse_sim.cli.output.render import Renderer
from tests.support.paths import ROOT

RAW = "\x1b]0;x\x07\r\x9b\x7f"
ESCAPED = r"\x1b]0;x\x07\x0d\x9b\x7f"
CONTROLS = set("\x1b\x07\r\x9b\x7f")


@pytest.mark.parametrize("name", ["pretty", "vertical"])
def test_values_column_names_and_notes_are_escaped(name, capsys):
    Renderer(name).listing(Listing([RAW], [[RAW], [b"\x9b\xff"]], notes=[RAW]))
    out, err = capsys.readouterr()
    assert out.count(ESCAPED) == (2 if name == "pretty" else 3)
    assert r"\x9b\xff" in out
    assert err == f"{ESCAPED}\n"


def test_records_and_trees_are_escaped(capsys):
    Renderer("pretty").record({}, RAW)
    Renderer("pretty").listing(Listing(["path"], [[RAW]], tree=[Branch(depth=0, name=RAW, beside=RAW)]))
    assert capsys.readouterr().out.split() == [ESCAPED] * 3


@pytest.mark.parametrize("name", FORMATS)
def test_no_format_sends_control_characters_to_a_terminal(name, capsys, monkeypatch):
    monkeypatch.setenv("NO_COLOR", "1")
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    Renderer(name).listing(Listing([RAW], [[[RAW]]]))
    out = capsys.readouterr().out
    assert "]0;x" in out
    assert not CONTROLS & set(out)
    if name == "json":
        assert json.loads(out) == [{RAW: [RAW]}]


def test_csv_in_a_pipe_keeps_its_bytes(capsysbinary):
    Renderer("csv").listing(Listing(["=a"], [[RAW], ["=1+1"]]))
    assert capsysbinary.readouterr().out == f'"=a"\n"{RAW}"\n"=1+1"\n'.encode()


@pytest.mark.parametrize("arguments", [["dedupe", "-"], ["down", RAW], ["status", "--dir", RAW]])
def test_errors_are_escaped(arguments):
    result = CliRunner().invoke(main, arguments, input=f'"{RAW}"\n')
    assert ESCAPED in result.stderr
    assert not CONTROLS & set(result.stderr)


def test_logs_are_escaped_when_printed(served_cluster):
    log = served_cluster.folder.log("r1")
    log.parent.mkdir(exist_ok=True)
    log.write_text("\x1b]0;x\x07\n")
    assert served_cluster.chsim("logs", "r1").stdout == "\\x1b]0;x\\x07\n"


def test_logs_are_escaped_when_written():
    code = f"import logging, clickhouse_sim.daemons.process_log as p; p.log_to_stderr(); logging.info({RAW!r})"
    done = subprocess.run([sys.executable, "-c", code], cwd=ROOT, capture_output=True, text=True, check=True)
    assert done.stderr.endswith(f"{ESCAPED}\n")


@pytest.mark.parametrize(
    ("value", "field"),
    [
        *((text, f'"\'{text}"') for text in ("=1+1", "+1", "-1", "@A1", "\tx", "\rx", "  =1", "＝1")),
        (b"=1", '"\'=1"'),
        ('",=1', '""",=1"'),
        ("a=1", '"a=1"'),
        ("", '""'),
        (-1, "-1"),
        (Decimal("-1.5"), "-1.5"),
        (True, "true"),
        (None, "\\N"),
    ],
)
def test_safe_csv_marks_formulas_as_text(value, field, capsysbinary):
    Renderer("csv-safe").listing(Listing(["=a"], [[value]]))
    assert capsysbinary.readouterr().out.decode() == f'"\'=a"\n{field}\n'


def screen_after(*arguments):
    """Run chsim on a terminal and return the lines that remain visible."""
    controller, terminal = pty.openpty()
    environment = {**os.environ, "TERM": "xterm", "COLUMNS": "1000", "NO_COLOR": ""}
    command = [sys.executable, "-m", "clickhouse_sim", *map(str, arguments)]
    screen, output = pyte.Screen(1000, 20), b""
    with subprocess.Popen(command, cwd=ROOT, env=environment, stdout=terminal, stderr=terminal):
        os.close(terminal)
        with contextlib.suppress(OSError):
            while chunk := os.read(controller, 65536):
                output += chunk
    os.close(controller)
    assert "━".encode() in output, "the progress bar was never drawn"
    pyte.ByteStream(screen).feed(output)
    return "\n".join(line.rstrip() for line in screen.display).rstrip().split("\n")


@pytest.mark.slow
@pytest.mark.parametrize("name", ["pretty", "json"])
def test_results_are_not_printed_onto_the_progress_bar(name, served_cluster, tmp_path):
    served_cluster.records("sql", "CREATE TABLE t (a Int8, b Int8) ENGINE = ReplicatedMergeTree ORDER BY a")
    path = tmp_path / "rows.csv"
    path.write_text("a\n1\n2\n3\n")
    options = ("--block-rows", 2, "--format", name, "--dir", served_cluster.folder.root)
    first, *results, last = screen_after("insert", "t", path, *options)
    assert first == "Columns missing from the file were filled with defaults: b."
    assert last == "3 rows in 2 blocks (2 stored) through r1."
    if name == "json":
        assert [block["rows"] for block in json.loads("".join(results))] == [2, 1]
    else:
        assert results == ["block    0          2 rows  all_0_0_0", "block    1          1 row   all_1_1_0"]
