"""Reading the files of a folder: their order, sections and variables, and which of them are new."""

import os
import shutil
import subprocess
from pathlib import Path

import pytest
from click.testing import CliRunner

from clickhouse_sim.cli.main import main
from clickhouse_sim.verify.migration.files import read_schema, statements_in
from clickhouse_sim.verify.migration.selection import selected
from clickhouse_sim.verify.options import Options
from clickhouse_sim.verify.options.errors import BadOptions
from tests.support.paths import ROOT

FOLDERS = ROOT / "tests/data/migration-folders"
RUNNERS = ["golang-migrate", "goose", "dbmate", "atlas", "liquibase", "plain"]


def select(path, **options):
    return selected(path, Options((), **options))


def write(folder, **files):
    folder.mkdir(exist_ok=True)
    for name, text in files.items():
        (folder / name).write_text(text)
    return folder


def read(text, **variables):
    return [(each.line, each.text.with_data) for each in statements_in(text, Path("m.sql"), variables)]


@pytest.mark.parametrize("runner", RUNNERS)
def test_each_convention_gives_the_same_statements(runner):
    selection = select(FOLDERS / runner, variables={"DATABASE": "shop"})
    files = [*selection.history.values(), *selection.new.values()]
    assert selection.runner == runner
    assert [[each.text.sql.split()[0] for each in file] for file in files] == [["CREATE"], ["ALTER"], ["ALTER"] * 2]
    assert [path.name.partition("_")[2][:4] for path in selection.new] == ["shop"]
    assert not any(each.unset for file in files for each in file)


@pytest.mark.parametrize("marker", ["-- +goose Down", "-- migrate:down", "-- +migrate Down"])
@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("newline", ["\r\n", "\r"])
def test_a_down_section_is_left_out_of_a_migration_and_of_a_schema(tmp_path, marker, encoding, newline):
    text = f"-- up; first\r\nDROP VIEW v;\r\nINSERT INTO t VALUES (';');\r\n{marker}\r\nDROP TABLE t;\r\n"
    (path := tmp_path / "m.sql").write_bytes(text.replace("\r\n", newline).encode(encoding))
    statements = [(each.line, each.text.with_data) for each in select(path).new[path]]
    assert statements == [(2, "DROP VIEW v"), (3, "INSERT INTO t VALUES (';')")]
    assert "DROP TABLE" not in read_schema(path, {})


def test_a_section_ends_its_statement_and_its_data():
    text = "-- migrate:up\nINSERT INTO t FORMAT CSV\n1\n-- migrate:down\nit's gone\n-- migrate:up\n\n  SELECT 1"
    assert read(text) == [(2, "INSERT INTO t FORMAT CSV\n1\n"), (8, "SELECT 1")]


@pytest.mark.parametrize(
    ("text", "variables", "expected"),
    [
        ("${A}MergeTree {{ .A }} {{A}}", {"A": "x"}, "xMergeTree x x"),
        ("${A}MergeTree", {"A": ""}, "MergeTree"),
        ("${A:-b} ${B-c}", {}, "b c"),
        ("${A:-b} '${B-c}'", {"A": "", "B": ""}, "b ''"),
        ("f${A}1)", {"A": "('\\1', "}, "f('\\1', 1)"),
        ("'{cluster}' {id:UInt8}", {"cluster": "x"}, "'{cluster}' {id:UInt8}"),
    ],
)
def test_variables_are_replaced_as_text(text, variables, expected):
    assert read(f"SELECT {text}", **variables) == [(1, f"SELECT {expected}")]


@pytest.mark.parametrize(
    ("names", "ordered"),
    [
        ("10_c.sql 2_b.sql 1_a.sql", "a b c"),
        ("V1_10__c.sql V1_2__b.sql V1__a.sql", "a b c"),
        ("2026-01-20-b.sql 2026-01-03-a.sql 2026-02-01-c.sql", "a b c"),
    ],
)
def test_files_are_in_the_order_of_their_numbers(tmp_path, names, ordered):
    write(tmp_path, **dict.fromkeys([*names.split(), "README.md", "1_notes.txt", "run.sh"], "SELECT 1"))
    assert " ".join(path.stem[-1] for path in select(tmp_path, latest=9).new) == ordered


@pytest.mark.parametrize(
    ("names", "message"),
    [
        ("1_a.up.sql 01_b.up.sql", "have the same number"),
        ("1_a.sql 2_backfill.go", "2_backfill.go is a migration that is not SQL"),
        ("1_a.sql seed.sql", "seed.sql has no number"),
        ("1_a.down.sql", "no .sql file to apply"),
    ],
)
def test_a_folder_whose_order_or_content_is_open_is_refused(tmp_path, names, message):
    with pytest.raises(BadOptions, match=message):
        select(write(tmp_path, **dict.fromkeys(names.split(), "SELECT 1")))


def test_the_file_of_schema_may_be_in_the_folder(tmp_path):
    write(tmp_path, **dict.fromkeys(["1_a.sql", "base.sql"], "SELECT 1"))
    assert [path.name for path in select(tmp_path, schema=tmp_path / "base.sql", latest=9).new] == ["1_a.sql"]


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("-- nothing", "has no statements"),
        ("\nSELECT 'a", "at line 2"),
        ("\nSELECT {{if .A}}1{{end}}", "m.sql:2 has the template"),
        ("{% if a %}SELECT 1{% endif %}", "template code"),
    ],
)
def test_a_file_without_whole_statements_is_refused(tmp_path, text, message):
    with pytest.raises(BadOptions, match=message):
        select(write(tmp_path, **{"m.sql": text}) / "m.sql")


@pytest.mark.parametrize(
    "text", ["SELECT '{% if a %}b{% endif %}'", "-- Was {{ if .A }}\nSELECT 1", "SELECT /* {{range .A}} */ 1"]
)
def test_template_code_in_a_string_or_comment_is_text(tmp_path, text):
    assert len(statements_in(text, tmp_path, {})) == 1


# --- --since ---


def git(folder, *arguments):
    identity = ["-c", "user.name=test", "-c", "user.email=test@example.com"]
    environment = {**os.environ, "GIT_CONFIG_GLOBAL": os.devnull}
    subprocess.run(["git", *identity, *arguments], cwd=folder, env=environment, check=True, capture_output=True)


def commit(folder, **files):
    write(folder, **files)
    git(folder, "add", "-A")
    git(folder, "commit", "-m", "change")


@pytest.fixture
def folder(tmp_path):
    """A folder on a branch that began when main had two files. main has since gained a third."""
    (repository := tmp_path / "repository").mkdir()
    git(repository, "init", "-b", "main")
    folder = repository / "db"
    commit(folder, **{"1_a.sql": "SELECT 1;\nSELECT 2", "3_b.sql": "--changeset team:b\nSELECT 3;\n"})
    git(folder, "branch", "work")
    commit(folder, **{"4_of_main.sql": "SELECT 4"})
    git(folder, "switch", "work")
    return folder


def gaps(selection):
    return [(Path(location).name, cause.kind) for location, cause in selection.gaps]


def test_since_selects_committed_and_untracked_files_after_the_merge_base(folder):
    commit(folder, **{"5_c.sql": "SELECT 5"})
    selection = select(write(folder, **{"6_d.sql": "SELECT 6"}), since="main")
    assert ([path.name for path in selection.new], len(selection.history)) == (["5_c.sql", "6_d.sql"], 2)
    assert not selection.gaps


def test_an_unchanged_folder_passes_and_says_so(folder):
    write(folder, **{"1_a.sql": "-- Only a comment is new.\nSELECT   1;\nSELECT 2;"})
    result = CliRunner().invoke(main, ["verify", "--migration", str(folder), "--since", "main"])
    assert (result.exit_code, result.stdout.splitlines()[-1]) == (0, "PASSED: there is no new migration")


@pytest.mark.parametrize(
    ("files", "location"),
    [
        ({"1_a.sql": "SELECT 1;\nSELECT 20"}, "1_a.sql:2"),
        ({"1_a.sql": "SELECT 1;\nSELECT 2;\nSELECT 3"}, "1_a.sql:3"),
        ({"1_a.sql": "SELECT 1"}, "1_a.sql:1"),
        ({"2_between.sql": "SELECT 1"}, "2_between.sql:1"),
    ],
)
def test_a_change_that_servers_never_run_is_a_gap(folder, files, location):
    assert gaps(select(write(folder, **files), since="main")) == [(location, "changed-history")]


def test_a_deleted_file_is_a_gap_without_any_new_one(folder):
    (folder / "1_a.sql").unlink()
    arguments = ["verify", "--migration", str(folder), "--since", "main"]
    result = CliRunner().invoke(main, arguments)
    assert result.exit_code == 3
    assert f"{folder}/1_a.sql:1: NOT CHECKED (changed-history)" in result.stdout
    assert CliRunner().invoke(main, [*arguments, "--accept", "changed-history"]).exit_code == 0


def test_only_liquibase_applies_a_changeset_that_a_file_has_gained(folder):
    write(folder, **{"3_b.sql": "--changeset team:b\nSELECT 3;\n--changeset team:c\nSELECT 4;\n"})
    selection = select(folder, since="main")
    assert ([each.line for each in selection.new[folder / "3_b.sql"]], selection.gaps) == ([4], [])
    assert gaps(select(folder, since="main", runner="plain")) == [("3_b.sql:4", "changed-history")]


@pytest.mark.parametrize("revision", ["mian", "--all"])
def test_an_unknown_revision_is_refused(folder, revision):
    with pytest.raises(BadOptions, match="git knows no such revision"):
        select(folder, since=revision)


@pytest.mark.parametrize("branches", ["--single-branch", "--no-single-branch"])
def test_a_shallow_clone_is_refused_with_the_way_to_deepen_it(folder, tmp_path, branches):
    commit(folder, **{"5_c.sql": "SELECT 5"})
    git(tmp_path, "clone", "--depth", "1", branches, f"file://{folder.parent}", "clone")
    with pytest.raises(BadOptions, match=r"shallow clone.*fetch-depth: 0"):
        select(tmp_path / "clone/db", since="origin/main")


def test_a_folder_outside_git_is_refused(folder):
    shutil.rmtree(folder.parent / ".git")
    with pytest.raises(BadOptions, match="use --latest N"):
        select(folder, since="main")
