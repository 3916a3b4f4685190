"""The passwords in a program's SQL reach no report, on the model or on a server."""

import json
import shlex

import pytest
from click.testing import CliRunner

from clickhouse_sim.cli.main import main
from tests.clickhouse_sim.verify.backends.proxy.support import CLIENTS, PLAIN

pytestmark = pytest.mark.slow

# Each is refused or has a syntax error, so nothing connects. Some errors quote only the end.
STATEMENTS = [
    "CREATE TABLE m (id UInt64) ENGINE = MySQL('h.invalid', 'd', 't', 'u', 'hunter2mysql')",
    "INSERT INTO FUNCTION s3('http://h.invalid/b/k', 'id', 'hunter2s3', 'CSV') SELECT 1",
    "INSERT INTO FUNCTION remote('h.invalid', d.t, 'u', 'hunter2remote') SELECT 1",
    "CREATE USER amy IDENTIFIED BY 'it''s hunter2user' oops",
    f"INSERT INTO FUNCTION s3('http://h.invalid/{'k' * 330}', 'id', 'hunter2{'long' * 9}') SELECT 1",
    "SELECT * FROM remote('h.invalid', d.t, 'u',, 'hunter2comma')",
    "SELECT * FROM remote('h.invalid',, d.t, 'u', 'hunter2early')",
    "SELECT * FROM mysql('h.invalid' 'h', 'd', 't', 'u', 'hunter2select')",
    "INSERT INTO FUNCTION mysql('h.invalid' 'h', 'd', 't', 'u', 'hunter2insert') SELECT 1",
]
ECHOING = """
for sql in open(path):
    try: once(sql)
    except OSError as error: print(repr(sql), urlencode({"query": sql}), error.read())
sys.exit(1)
"""


@pytest.mark.parametrize("backend", ["model", "current", "real"])
def test_no_report_has_the_passwords_of_statements(verify, request, tmp_path, backend):
    against = "" if backend == "model" else request.getfixturevalue(backend).one
    (tmp_path / "sql").write_text("\n".join(STATEMENTS))
    program = f"{CLIENTS['http']}path = {str(tmp_path / 'sql')!r}{ECHOING}"
    for form in ("json", "pretty"):
        result = verify(f"{against} --format {form} --html {tmp_path}/html --junit {tmp_path}/xml", program, PLAIN)
        for text in (result.output, (tmp_path / "html").read_text(), (tmp_path / "xml").read_text()):
            assert "HIDDEN" in text
            assert "hunter" not in text


def test_the_output_does_not_repeat_a_password_of_the_command(verify):
    result = verify(
        "--replicas 1", ["sh", "-c", 'echo "logging in with $2"; exit 1', "load", "--password", "Zebra51"]
    )
    assert "logging in with [HIDDEN]" in result.output
    assert "Zebra51" not in result.output


def test_the_repeat_command_works_if_a_table_has_the_name_of_the_password(verify, current, monkeypatch):
    monkeypatch.setenv("CLICKHOUSE_PASSWORD", "test")
    program = CLIENTS["http"] + "put('test', 1)"
    options = f"{current.one} --schedule lost-response@insert:1 --assert SELECT(count()>0)FROM`test`"
    result = verify(options, program, PLAIN.replace("events", "test"))
    assert result.exit_code == 1, result.output
    first = json.loads(result.stdout)["runs"][-1]
    again = CliRunner().invoke(main, ["verify", "--format", "json", *shlex.split(first["repeat"])[2:]])
    assert first["verdict"] == json.loads(again.stdout)["verdict"] == "duplicated"
