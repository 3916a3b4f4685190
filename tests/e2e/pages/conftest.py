"""Headless Chromium, from PATH."""

import shutil

import pytest


@pytest.fixture(scope="module")  # Playwright occupies this thread's event loop, which other modules need
def browser():
    from playwright.sync_api import sync_playwright

    program = next(filter(None, map(shutil.which, ["chromium", "chromium-browser", "google-chrome"])), None)
    if program is None:
        pytest.skip("Chromium is missing: run scripts/peers chromium")
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=program, args=["--disable-gpu", "--disable-quic"])
        yield browser
        browser.close()


@pytest.fixture
def page(browser):
    """Fails the test on a script error, an outside request, or an element made from the tests' `<img>` markup."""
    page, errors, urls = browser.new_page(), [], []
    page.set_default_timeout(120_000)
    page.on("pageerror", lambda error: errors.append(error))
    page.on("request", lambda request: urls.append(request.url))
    yield page
    assert (errors, page.locator("img").count()) == ([], 0)
    assert all(url.startswith(("http://127.0.0.1:", "file:", "data:")) for url in urls)
    page.close()
