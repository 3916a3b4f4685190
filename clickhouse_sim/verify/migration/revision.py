"""Ask git what a folder had before a branch began."""

from __future__ import annotations

import io
import os
import subprocess
from pathlib import Path

from clickhouse_sim.formats.sql_text import read_sql
from clickhouse_sim.verify.options.errors import BadOptions
from clickhouse_sim.verify.reading.inputs import as_usage_error

_DEEPEN = "Run git fetch --unshallow, or give actions/checkout fetch-depth: 0"


class MergeBase:
    """The folder at the merge base of HEAD and a revision. Raises BadOptions.

    `names` are its files then, and `changed` those that the working tree has changed or deleted since.
    """

    def __init__(self, folder: Path, revision: str) -> None:
        self._folder = folder
        self._option = f"--since {revision}"
        is_shallow = self._output("rev-parse", "--is-shallow-repository").strip() == b"true"
        commit = self._git("rev-parse", "--verify", "--quiet", "--end-of-options", f"{revision}^{{commit}}")
        if commit.returncode and is_shallow:
            raise BadOptions(f"{self._option}: this is a shallow clone, which lacks that revision. {_DEEPEN}")
        if commit.returncode:
            raise BadOptions(f"{self._option}: git knows no such revision. Fetch it, or see git branch --all")
        base = self._git("merge-base", commit.stdout.decode().strip(), "HEAD")
        if base.returncode and is_shallow:
            raise BadOptions(f"{self._option}: this is a shallow clone, which lacks the merge base. {_DEEPEN}")
        if base.returncode:
            raise BadOptions(f"{self._option}: it has no commit in common with HEAD. Name the branch to merge into")
        self._commit = base.stdout.decode().strip()
        self.names = self._names("ls-tree", "-z", "--name-only", self._commit)
        differing = self._names("diff", "-z", "--name-only", "--no-renames", "--relative", self._commit, "--", ".")
        self.changed = self.names & differing

    def text(self, name: str) -> str:
        with as_usage_error(f"{self._option}: {name}"):
            return read_sql(io.BytesIO(self._output("cat-file", "blob", f"{self._commit}:./{name}")))

    def _names(self, *arguments: str) -> set[str]:
        return set(os.fsdecode(self._output(*arguments)).split("\0")) - {""}

    def _output(self, *arguments: str) -> bytes:
        done = self._git(*arguments)
        if done.returncode:
            reason = " ".join(done.stderr.decode(errors="replace").split())
            raise BadOptions(
                f"{self._option}: git cannot read {self._folder} ({reason}). Without git, use --latest N"
            )
        return done.stdout

    def _git(self, *arguments: str) -> subprocess.CompletedProcess[bytes]:
        try:
            return subprocess.run(["git", *arguments], cwd=self._folder, capture_output=True, check=False)
        except FileNotFoundError:
            raise BadOptions(f"{self._option} needs git. Install it, or use --latest N") from None
