"""The HTTP guard and the shared secret, without a server."""

from __future__ import annotations

import pytest

from clickhouse_sim.access.http_guard import HttpGuard
from clickhouse_sim.access.secret import InvalidSecret, exposure_warning, secret_from

OWN, JSON = "Host: localhost:6632", "Content-Type: application/json; charset=utf-8"


def status(*headers: str, listen: str = "127.0.0.1", method: str = "POST", **environment: str) -> int:
    guard = HttpGuard(listen, content_type="application/json", environment=environment)
    refusal = guard.check(method, [tuple(header.split(":", 1)) for header in headers])
    return 200 if refusal is None else refusal.status


@pytest.mark.slow
@pytest.mark.parametrize(
    ("headers", "on_loopback", "on_network"),
    [
        ([], 200, 200),
        ([OWN, "Content-Type: application/x-www-form-urlencoded"], 200, 200),  # curl -d
        ([OWN, "Content-Type: text/plain", "Sec-Fetch-Mode: cors"], 200, 200),  # fetch() in Node.js
        (["Host: [::1]:1"], 200, 200),
        (["host: LOCALHOST."], 200, 200),
        ([OWN, JSON, "Origin: http://localhost:6632"], 200, 200),
        ([OWN, "Content-Type: text/plain", "Origin: http://localhost:6632"], 415, 415),
        ([OWN, JSON, "Origin: http://localhost:8080"], 403, 403),
        ([OWN, JSON, "Origin: null"], 403, 403),
        ([OWN, JSON, "Sec-Fetch-Site: cross-site"], 403, 403),
        (["Host: page.example", JSON, "Origin: http://page.example"], 403, 403),
        (["Host: broker:6632"], 403, 200),
        (["Host: localhost.page.example"], 403, 200),
        (["Host: page.example", OWN], 403, 200),
    ],
)
def test_headers(headers: list[str], on_loopback: int, on_network: int) -> None:
    assert (status(*headers), status(*headers, listen="0.0.0.0")) == (on_loopback, on_network)


def test_a_url_typed_into_a_browser_is_served() -> None:
    assert status(OWN, "Sec-Fetch-Site: none", method="GET") == 200


@pytest.mark.parametrize("listen", ["127.0.0.1", "0.0.0.0"])
def test_listed_names_are_the_only_extra_names(listen: str) -> None:
    found = [
        status(f"Host: {name}:1", listen=listen, CHSIM_ALLOWED_HOSTS="a.test, B") for name in ("a.test", "b", "c")
    ]
    assert found == [200, 200, 403]


def test_the_secret_is_required_and_replaces_the_host_check() -> None:
    assert status("Host: proxy", "Authorization: bearer abc", CHSIM_SECRET="abc") == 200
    assert status(OWN, "Authorization: Bearer abc", "Origin: null", CHSIM_SECRET="abc") == 403
    for wrong in ("", "abc", "Basic abc", "Bearer ab", "Bearer abcd", "Bearer äbc"):
        assert status(OWN, f"Authorization: {wrong}", CHSIM_SECRET="abc") == 401


@pytest.mark.parametrize("secret", ["xyz 1", "xyz\n", "xyzä", "xyz" * 400])
def test_an_invalid_secret_is_rejected_without_showing_it(secret: str) -> None:
    with pytest.raises(InvalidSecret) as error:
        secret_from({"CHSIM_SECRET": secret})
    assert "xyz" not in str(error.value)


def test_only_an_exposed_listener_without_a_secret_warns() -> None:
    for host in ("127.0.0.2", "[::1]", "localhost"):
        assert exposure_warning("The broker", host, None) is None
    for host in ("0.0.0.0", "::", "", "broker"):
        assert "CHSIM_SECRET" in exposure_warning("The broker", host, secret_from({"CHSIM_SECRET": ""}))
        assert exposure_warning("The broker", host, "abc") is None
