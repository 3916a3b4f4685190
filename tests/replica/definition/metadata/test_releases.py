"""The names of releases, and our table of their changes compared with the SQL engine's history."""

import pytest

from replica.api.errors import BadArguments
from replica.definition.metadata import releases
from replica.definition.metadata.releases import is_before, is_earlier, parse_release, table_defaults
from replica.definition.metadata.settings import ServerSettings
from replica.definition.metadata.shadow_table import ALLOW_DIMENSIONS
from replica.definition.metadata.stored_settings import earlier_table_defaults
from replica.definition.sql_engine.engine import connect


@pytest.mark.parametrize(
    ("text", "release"),
    [
        *((same, same) for same in ("24.8", "24.10", "25.8", "26.3", "27.1", "current")),
        ("25.3.2.39", "25.3"),
        ("v25.8-lts", "25.8"),
        ("v24.8.14.39-lts", "24.8"),
        ("25.8-alpine", "25.8"),
        ("24.8.14.10459.altinitystable", "24.8"),
        (" 26.03.x\n", "26.3"),
    ],
)
def test_a_version_names_its_release(text, release):
    assert parse_release(text) == release
    assert ServerSettings.from_text({"clickhouse_version": text}).clickhouse_version == release


@pytest.mark.parametrize("text", ["", "25", "25.0", "25.13", "2025.8", "25.800", "25,8", "latest", "24.3", "18.16"])
def test_other_versions_are_refused(text):
    with pytest.raises(BadArguments, match=r"2[45]\.8"):
        parse_release(text)


def test_releases_are_ordered_by_numbers():
    assert is_before("25.9", (25, 10))
    assert not is_before("25.10", (25, 10))
    assert [is_earlier(each) for each in ("26.2", "26.11", "27.1", "current", "")] == [True] + [False] * 4


@pytest.mark.parametrize(
    ("release", "ids"),
    [("26.1", "old_separate_hashes"), ("26.2", "compatible_double_hashes"), ("26.6", None), ("current", None)],
)
def test_the_kind_of_block_ids(release, ids):
    assert table_defaults(release, is_replicated=False).get("insert_deduplication_version") == ids


@pytest.mark.parametrize("release", ["24.8", "25.8", "25.9", "25.10", "26.6", "26.7"])
def test_table_defaults_agree_with_the_engine(release):
    history = earlier_table_defaults(release)
    ours = table_defaults(release, is_replicated=True)
    ours.pop("insert_deduplication_version", None)  # a setting of the server
    assert ours == {name: text for name, text in history.items() if "deduplication" in name}
    assert is_before(release, releases.CHECKED_DIMENSIONS) == (ALLOW_DIMENSIONS in history)


def test_the_newest_release_is_that_of_the_engine():
    with connect() as connection:
        assert parse_release(connection.query("SELECT version()", "TSV").text) == releases.NEWEST
