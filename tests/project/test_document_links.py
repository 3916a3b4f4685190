"""Links and paths that the strict build of the site (scripts/docs) does not check."""

import re

import pytest

from tests.support.paths import ROOT

PAGES = [*sorted(ROOT.glob("*.md")), ROOT / "examples/writers/README.md"]


def anchors(page):
    headings = re.findall(r"^#+ (.+)$", page.read_text(), re.MULTILINE)
    return {re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings}


@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_links_outside_the_site_resolve(page):
    for path, anchor in re.findall(r"\]\(([\w./-]*)(?:#([\w-]+))?\)", page.read_text()):
        target = page.parent / path if path else page
        assert target.exists()
        assert not anchor or anchor in anchors(target)


def test_architecture_paths_exist():
    for section in (ROOT / "docs" / "internals" / "architecture.md").read_text().split("\n## ")[1:]:
        package = ROOT / section.partition("\n")[0]
        for path in re.findall(r"`([\w/]+(?:/|\.py))`", section):
            assert (package / path).exists() or (ROOT / path).exists(), path
