"""`chsim verify --help` fits one screen, and `--help-all` has every option."""

import re

import pytest
from click.shell_completion import ShellComplete
from click.testing import CliRunner

from clickhouse_sim.cli.commands.verify import verify
from clickhouse_sim.cli.main import main
from tests.support.paths import ROOT

FLAGS = sorted(option.opts[0] for option in verify.params[1:])


def printed(*arguments):
    # On a terminal of 80 columns, click uses 78.
    result = CliRunner().invoke(main, ["verify", *arguments], prog_name="chsim", terminal_width=78)
    assert result.exit_code == 0, result.output
    return result.output


def flags_in(page):
    return re.findall(r"^  (--[\w-]+)", page, re.MULTILINE)


def test_the_help_fits_one_screen_and_leads_to_the_other_options():
    page = printed("--help")
    assert len(page.splitlines()) <= 24
    assert max(map(len, page.splitlines())) <= 80
    assert "--help-all" in flags_in(page)
    assert set(flags_in(page)) < set(FLAGS)


@pytest.mark.parametrize("flag", ["--help", "--help-all"])
def test_the_help_warns_that_sources_are_faulted(flag):
    assert "They get faults too, and must be test instances." in " ".join(printed(flag).split())


def test_the_full_help_lists_each_option_once_and_the_common_ones_first():
    flags = flags_in(printed("--help-all"))
    assert flags[:2] == ["--schema", "--key"]
    assert sorted(flags) == FLAGS


def test_completion_and_the_reference_have_every_option():
    completions = ShellComplete(main, {}, "chsim", "_CHSIM_COMPLETE").get_completions(["verify"], "--")
    assert {each.value for each in completions} >= set(FLAGS)
    section = (ROOT / "docs/reference/cli.md").read_text().partition("### chsim verify\n")[2].partition("###")[0]
    assert sorted(flags_in(section)) == FLAGS


@pytest.mark.parametrize("before", [[], ["--config", "chsim.toml"], ["--jobs", "0"]])
def test_the_full_help_ignores_a_broken_configuration(tmp_path, monkeypatch, before):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "chsim.toml").write_text("[verify")
    assert "Common options:" in printed(*before, "--help-all")


def test_the_full_help_is_not_a_key_of_the_configuration(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "chsim.toml").write_text("[verify]\nhelp-all = true")
    result = CliRunner().invoke(main, ["verify", "--", "true"])
    assert result.exit_code == 2
    assert "Unknown option 'help-all'" in result.stderr
