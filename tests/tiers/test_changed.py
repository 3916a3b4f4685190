"""`scripts/test --changed` selects the tests of what changed."""

import subprocess

import click
import pytest

from tests.support.paths import ROOT
from tests.tiers.changed import ALSO_TESTED_BY, changed_paths, select_tests

FILES = {
    "tests/conftest.py": 'pytest_plugins = ["tests.support.plugin"]',
    "tests/support/plugin.py": "",
    "tests/support/rows.py": 'DATA / "flights"',
    "tests/support/tables.py": "from tests.support import plugin_like, rows",
    "tests/replica/replication/insert/test_insert.py": "from tests.support.tables import TABLE",
    "tests/replica/queue/conftest.py": "from tests.support.rows import ROWS",
    "tests/replica/queue/test_queue.py": "",
    "tests/mutants/test_mutants.py": "",
    "tests/mutants/broken/no_ids.txt": "",
    "tests/project/test_docs.py": "",
    "tests/verdicts/test_verdicts.py": "",
    "tests/clickhouse_sim/verify/test_plan.py": "",
    "tests/clickhouse_sim/ingest/test_log.py": "",
}


@pytest.fixture
def checkout(tmp_path):
    for name, text in FILES.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    return tmp_path


@pytest.mark.parametrize(
    ("changed", "expected"),
    [
        ("", ""),
        ("clickhouse_sim/verify/search/plan/table.py", "clickhouse_sim/verify verdicts"),
        ("clickhouse_sim/ingest/gateway/ledger.py docs/index.md", "clickhouse_sim/ingest project"),
        ("clickhouse_sim/_moved.py", "clickhouse_sim"),
        ("clickhouse_sim/sql/text/script.py", "clickhouse_sim/verify verdicts"),
        (
            "replica/replication/insert/commit.py tests/replica/queue/test_queue.py",
            "clickhouse_sim/verify mutants replica verdicts",
        ),
        ("tests/replica/queue/test_queue.py tests/replica/test_deleted.py", "replica/queue/test_queue.py"),
        ("tests/support/rows.py", "replica/queue replica/replication/insert/test_insert.py"),
        ("tests/data/flights/2013.csv", "replica/queue replica/replication/insert/test_insert.py"),
        ("tests/mutants/broken/no_ids.txt", "mutants"),
    ],
)
def test_a_change_selects_its_tests(checkout, changed, expected):
    assert select_tests(changed.split(), checkout) == [f"tests/{name}" for name in expected.split()]


@pytest.mark.parametrize("changed", ["tests/support/plugin.py", "pyproject.toml"])
def test_a_plugin_or_a_dependency_selects_all_tests(checkout, changed):
    assert select_tests([changed, "replica/replication/insert/commit.py"], checkout) == ["tests"]


def test_the_table_names_existing_paths():
    tests = [f"tests/{name}" for names in ALSO_TESTED_BY.values() for name in names]
    assert [path for path in [*ALSO_TESTED_BY, *tests] if not (ROOT / path).exists()] == []


def test_commits_edits_and_new_files_count_as_changes(checkout):
    def git(*arguments):
        author = ("-c", "user.name=test", "-c", "user.email=test@example.com", "-c", "commit.gpgsign=false")
        subprocess.run(["git", *author, *arguments], cwd=checkout, check=True, capture_output=True)

    git("init")
    git("add", ".")
    git("commit", "--message=first")
    git("mv", "tests/support/rows.py", "tests/rows.py")
    git("commit", "--message=second")
    (checkout / "tests/conftest.py").write_text("")
    (checkout / "new file.py").touch()
    expected = {"tests/support/rows.py", "tests/rows.py", "tests/conftest.py", "new file.py"}
    assert set(changed_paths(checkout, "HEAD~")) == expected
    with pytest.raises(click.UsageError, match="Name a commit"):
        changed_paths(checkout, "no-such-branch")
