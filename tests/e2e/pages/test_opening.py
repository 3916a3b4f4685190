"""The file through which a command opens its page, and the guard's exception for it."""

import queue
import webbrowser
from http.client import HTTPConnection

import pytest

from tests.support.stories import LESSONS, serving


@pytest.mark.slow
def test_a_browser_follows_the_file_which_is_then_removed(page, monkeypatch, tmp_path):
    opened = queue.Queue()
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setattr(webbrowser, "open", opened.put)
    with serving(LESSONS["insert"]) as server:
        server.open_browser()
        page.goto(opened.get(timeout=60))
        page.wait_for_url(server.url)
        assert "The cluster is ready" in page.inner_text("body")
        assert list(tmp_path.iterdir()) == []
        assert page.reload().status == 200


@pytest.mark.parametrize(
    ("method", "path", "headers", "status"),
    [
        ("GET", "{prefix}/", {}, 200),
        ("GET", "/", {}, 403),
        ("GET", "{prefix}/run", {}, 403),
        ("POST", "{prefix}/", {}, 403),
        ("GET", "{prefix}/", {"Sec-Fetch-Dest": "iframe"}, 403),
        ("GET", "{prefix}/", {"Host": "other.example"}, 403),
    ],
)
def test_another_site_can_only_open_the_page_in_a_tab_and_needs_the_token(method, path, headers, status):
    with serving(LESSONS["insert"]) as server:
        connection = HTTPConnection(*server.server_address)
        navigation = {"Sec-Fetch-Site": "cross-site", "Sec-Fetch-Dest": "document"}
        connection.request(method, path.format(prefix=server.prefix), headers=navigation | headers)
        assert connection.getresponse().status == status
        connection.close()
