"""A program that uses TLS trusts verify's ports, and gets the verdict that it would get without TLS."""

import json
import shutil
import ssl
import stat
import tempfile
from contextlib import closing
from pathlib import Path
from unittest.mock import Mock
from urllib.request import urlopen

import certifi
import pytest
import trustme
from clickhouse_driver import Client

from clickhouse_sim.testing import ThrowawayCluster
from clickhouse_sim.verify.backends.authority import TRUST_VARIABLES, Authority
from clickhouse_sim.verify.backends.model.backend import ModelBackend
from clickhouse_sim.verify.backends.proxy.backend import ServerBackend
from clickhouse_sim.verify.history.conditions import Conditions
from clickhouse_sim.verify.history.observation import Exit
from clickhouse_sim.verify.options import Options
from tests.clickhouse_sim.verify.programs import failures, finding

CLIENTS = {
    "http": """
def once(rows):
    url = os.environ["CLICKHOUSE_URL"].replace("http", "https" if SECURE else "http")
    urlopen(url, f"INSERT INTO events (id, name) VALUES {rows[0]}".encode(), timeout=3).read()
""",
    "native": """
from clickhouse_driver import Client
tls = {"secure": SECURE, "ca_certs": os.environ["CLICKHOUSE_CA_CERT"]}
client = Client("localhost", int(os.environ["CLICKHOUSE_NATIVE_PORT"]), send_receive_timeout=3, **tls)
def once(rows): client.execute("INSERT INTO events (id, name) VALUES", rows)
""",
}
RETRY_WITH_OTHER_ROWS = """
for attempt in range(20):
    try: once([(1, f"attempt {attempt}")])
    except Exception as error: print(repr(error))
    else: break
"""
FETCH = 'fetch(process.argv[1], {method: "POST", body: process.argv[2]}).catch(() => process.exit(1))'
URL, INSERT = "https://localhost:$CLICKHOUSE_PORT", "'INSERT INTO events (id) VALUES (1)'"


@pytest.fixture(autouse=True)
def usual_environment(monkeypatch, no_clock_tick):
    for name in (*TRUST_VARIABLES, "SSL_CERT_DIR"):
        monkeypatch.delenv(name, raising=False)


@pytest.fixture
def against():
    with ThrowawayCluster(1) as cluster:
        yield f"{cluster.url}?native_port={cluster.native_port}"


def roots(file):
    return set(ssl.create_default_context(cafile=file).get_ca_certs(binary_form=True))


def test_the_files_are_private_and_have_the_usual_roots(tmp_path):
    variables = Authority(tmp_path).variables
    assert tuple(variables) == TRUST_VARIABLES
    assert {stat.S_IMODE(path.stat().st_mode) for path in tmp_path.iterdir()} == {0o600}
    (own,) = roots(variables["CLICKHOUSE_CA_CERT"])
    assert roots(variables["NODE_EXTRA_CA_CERTS"]) == {own}
    assert roots(variables["REQUESTS_CA_BUNDLE"]) == {own, *roots(certifi.where())}
    for name in ("SSL_CERT_FILE", "CURL_CA_BUNDLE"):
        assert roots(variables[name]) >= {own, *roots(certifi.where()), *roots(None)}


@pytest.mark.parametrize(
    ("given", "heir"),
    [
        *((name, name) for name in TRUST_VARIABLES),
        ("SSL_CERT_FILE", "CURL_CA_BUNDLE"),
        ("CURL_CA_BUNDLE", "REQUESTS_CA_BUNDLE"),
    ],
)
def test_the_users_own_roots_stay_trusted_and_no_key_is_written(tmp_path, monkeypatch, given, heir):
    private, file = trustme.CA(), tmp_path / "private.pem"
    file.write_bytes(private.private_key_pem.bytes() + private.cert_pem.bytes().rstrip())
    monkeypatch.setenv(given, str(file))
    variables = Authority(tmp_path).variables
    assert roots(variables[heir]) > roots(file)
    assert [name for name, path in variables.items() if "PRIVATE KEY" in Path(path).read_text()] == []


def test_a_variable_may_name_a_folder_or_nothing(tmp_path, monkeypatch):
    trustme.CA().cert_pem.write_to_path(tmp_path / "0123abcd.0")
    monkeypatch.setenv("REQUESTS_CA_BUNDLE", str(tmp_path))
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "missing"))
    variables = Authority(tmp_path).variables
    assert [len(roots(variables[name])) for name in ("REQUESTS_CA_BUNDLE", "SSL_CERT_FILE")] == [2, 1]


@pytest.mark.parametrize("is_proxy", [False, True])
def test_every_port_passes_a_strict_check(tmp_path, request, is_proxy):
    options = Options((), against=(request.getfixturevalue("against"),)) if is_proxy else Options((), replicas=2)
    with closing((ServerBackend if is_proxy else ModelBackend)(options, "", Authority(tmp_path))) as backend:
        backend.reset(Conditions(), None, Mock())
        backend.start()
        given = backend.environment()
        trust = ssl.create_default_context(cafile=given["CLICKHOUSE_CA_CERT"])
        trust.verify_flags |= ssl.VERIFY_X509_STRICT  # the default since Python 3.13
        for url in (given["CLICKHOUSE_URL"], *given["CLICKHOUSE_URLS"].split(",")):
            with urlopen(f"{url.replace('http', 'https')}/ping", context=trust) as response:
                assert response.read() == b"Ok.\n"
        for port in (given["CLICKHOUSE_NATIVE_PORT"], *given["CLICKHOUSE_NATIVE_PORTS"].split(",")):
            for name in ("localhost", "::1"):
                tls = {"secure": True, "ca_certs": given["CLICKHOUSE_CA_CERT"], "server_hostname": name}
                with Client("127.0.0.1", int(port), **tls) as client:
                    client.connection.force_connect()
        backend.finish(Exit(0), None)
        assert backend.environment() == given


def test_a_program_that_succeeds_without_tls_gets_its_own_variables_again(tmp_path):
    with closing(ModelBackend(Options((), replicas=1), "", Authority(tmp_path))) as backend:
        for status, expected in [(1, set(TRUST_VARIABLES)), (0, {"CLICKHOUSE_CA_CERT"})]:
            backend.reset(Conditions(), None, Mock())
            backend.start()
            backend.finish(Exit(status), None)
            assert backend.environment().keys() & TRUST_VARIABLES == expected


@pytest.mark.slow
@pytest.mark.parametrize("is_proxy", [False, True])
@pytest.mark.parametrize("client", CLIENTS)
def test_faults_have_the_same_results_over_tls(verify, request, client, is_proxy):
    options = "--key events=id --faults lost-request,lost-response,late-request,slow-request,read-only"
    if is_proxy:
        options += f" --against {request.getfixturevalue('against')}"
    results = [
        verify(options, f"SECURE = {is_secure}{CLIENTS[client]}{RETRY_WITH_OTHER_ROWS}")
        for is_secure in (False, True)
    ]
    plain, secure = (json.loads(result.stdout)["coverage"] for result in results)
    assert secure == plain
    assert {run["fault"] for run in failures(results[1])} == {"lost-response", "late-request", "slow-request"}


@pytest.mark.slow
@pytest.mark.parametrize(
    "command", [f"curl -sSf {URL} -d {INSERT}", f"node -e '{FETCH}' {URL} {INSERT}"], ids=["curl", "node"]
)
def test_other_runtimes_trust_the_authority(verify, command):
    if not shutil.which(program := command.split()[0]):
        pytest.skip(f"{program} is not installed")
    script = f"for attempt in 1 2 3; do {command} && exit; done"
    result = verify("--key events=id --faults lost-request", ["sh", "-c", script])
    assert json.loads(result.stdout)["verdict"] == "exactly once"


@pytest.mark.slow
def test_forked_jobs_share_the_authority_which_is_removed_at_the_end(verify, tmp_path, monkeypatch):
    (temporary := tmp_path / "tmp").mkdir()
    monkeypatch.setattr(tempfile, "tempdir", str(temporary))
    program = """
import clickhouse_connect
dsn = os.environ["CLICKHOUSE_URL"].replace("http", "https")
for _ in range(5):
    try: clickhouse_connect.get_client(dsn=dsn).insert("events", [(1, "a")], ["id", "name"])
    except Exception: continue
    break
"""
    result = verify("--jobs 2 --faults lost-request,read-only --position 1", program)
    assert (finding(result), json.loads(result.stdout)["jobs"]) == (("exactly once", None), 2)
    assert list(temporary.glob("chsim-verify-*")) == []


@pytest.mark.slow
def test_a_client_that_ignores_the_variables_gets_advice(verify):
    program = CLIENTS["native"].replace('os.environ["CLICKHOUSE_CA_CERT"]', "None")
    (run,) = failures(verify("", f"SECURE = True{program}once([(1, 'a')])"))
    assert run["cause"]["kind"] == "program-failed"
    assert "CLICKHOUSE_CA_CERT" in run["cause"]["remedy"]
