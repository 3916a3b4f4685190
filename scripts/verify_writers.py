"""Install published ClickHouse writers into build/writers, and verify them.

Each folder in examples/writers has the options of verify in chsim.toml, and the pinned packages and the recorded
verdict in writer.toml. A writer that reads PostgreSQL or Kafka gets a throwaway server on loopback, whose address is
in WRITER_SOURCE. Exits with 1 if a writer or its source cannot be installed, or if it gets another verdict.
With --reference, the cells that show a finding run on ClickHouse 26.11 instead of the model.
"""

from __future__ import annotations

import argparse
import os
import shutil
import subprocess
import sys
import tempfile
import time
import tomllib
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, nullcontext
from dataclasses import dataclass
from pathlib import Path
from xml.etree import ElementTree

ROOT = Path(__file__).resolve().parent.parent
sys.path.insert(0, str(ROOT))

from benchmarks.processes import NotInstalled  # noqa: E402
from tests.support.clickhouse_18 import url_of  # noqa: E402
from tests.support.clickhouse_26 import replicas  # noqa: E402
from tests.support.sources import running_kafka_mock, running_postgres  # noqa: E402

EXAMPLES = ROOT / "examples/writers"
CACHE = ROOT / "build/writers"
PASSED = "passed"
SOURCES = {"postgres": running_postgres, "kafka": running_kafka_mock}
# Without ON CLUSTER, ClickHouse refuses the {uuid} of its default path.
REPLICA_PATH = "<default_replica_path>/clickhouse/tables/{shard}/{database}/{table}</default_replica_path>"


@dataclass(frozen=True)
class Writer:
    """`name` is the folder, and the other fields are the keys of writer.toml.

    `verdict` is PASSED, or a verdict that some run must get, such as `lost`. `release` names a Debian release other
    than the machine's. Its packages come with all their dependencies, including the C library. `source` is the
    key in SOURCES of the service that the writer reads, if it reads one. `confirm` are the options of verify that
    show the finding on the reference server, if that can run the writer.
    """

    name: str
    tool: str
    version: str
    installer: str
    packages: list[str]
    verdict: str
    release: str = ""
    source: str = ""
    confirm: list[str] | None = None

    @property
    def prefix(self) -> Path:
        return CACHE / self.installer / self.tool

    @property
    def pins(self) -> list[str]:
        return [each.format(version=self.version) for each in self.packages]


def writers() -> dict[str, Writer]:
    files = sorted(EXAMPLES.glob("*/writer.toml"))
    return {path.parent.name: Writer(path.parent.name, **tomllib.loads(path.read_text())) for path in files}


def install(writer: Writer) -> None:
    """Do nothing if the same pins are installed. Raises CalledProcessError, or OSError without the installer."""
    prefix = writer.prefix
    stamp, wanted = prefix / "installed", f"{prefix} {writer.pins}"
    if stamp.exists() and stamp.read_text() == wanted:
        return

    def run(*command: str | Path) -> None:
        subprocess.run(command, cwd=prefix, stdout=sys.stderr, check=True)

    print(f"Installing {' '.join(writer.pins)} ...", file=sys.stderr)
    shutil.rmtree(prefix, ignore_errors=True)
    prefix.mkdir(parents=True)
    match writer.installer:
        case "pip":
            run(sys.executable, "-m", "venv", prefix)
            run(prefix / "bin/pip", "install", "--quiet", "--disable-pip-version-check", *writer.pins)
        case "npm":
            quiet = ("--loglevel=error", "--no-audit", "--no-fund", "--no-update-notifier")
            run("npm", "install", *quiet, "--ignore-scripts", "--prefix", prefix, *writer.pins)
            (prefix / "bin").symlink_to("node_modules/.bin")
        case "apt":  # unpacking needs no root and starts no service
            if writer.release:
                apt = private_apt(prefix, writer.release)
                run(*apt, "update")
                run(*apt, "install", "--download-only", "--no-install-recommends", *writer.pins)
            else:
                run("apt-get", "download", "-qq", *writer.pins)
            for package in prefix.glob("*.deb"):
                run("dpkg-deb", "--extract", package, prefix)
        case other:
            raise ValueError(f"{writer.name} has the unknown installer {other!r}. Use pip, npm or apt.")
    stamp.write_text(wanted)


def private_apt(prefix: Path, release: str) -> list[str]:
    """Return an apt-get command that downloads from `release` into `prefix`, and leaves the machine's lists alone."""
    query = ["apt-get", "indextargets", "--format", "$(REPO_URI)", "Label: Debian"]
    mirrors = subprocess.run(query, stdout=subprocess.PIPE, text=True, check=True).stdout.split()
    if not mirrors:
        raise OSError("apt knows no Debian mirror. Run apt-get update.")
    state = prefix / "apt"
    (state / "lists/partial").mkdir(parents=True)
    (state / "status").touch()  # nothing counts as installed, so apt downloads every dependency
    (state / "sources.list").write_text(f"deb {mirrors[0]} {release} main\n")
    settings = {
        "Dir::Etc::SourceList": state / "sources.list",
        "Dir::Etc::SourceParts": "-",
        "Dir::State": state,
        "Dir::State::status": state / "status",
        "Dir::Cache": state,
        "Dir::Cache::archives": prefix,
        "Debug::NoLocking": "true",
    }
    return ["apt-get", "-qq", *(f"--option={name}={value}" for name, value in settings.items())]


@contextmanager
def reference_options(writer: Writer) -> Iterator[list[str]]:
    """Start the writer's deployment of ClickHouse 26.11, and yield the options that name it. Raises NotInstalled."""
    deployment = tomllib.loads((EXAMPLES / writer.name / "chsim.toml").read_text())["verify"]
    users = ""
    if release := deployment.get("clickhouse-version"):
        users = f"<profiles><default><compatibility>{release}</compatibility></default></profiles>"
    with (
        tempfile.TemporaryDirectory() as folder,
        replicas(Path(folder), deployment.get("replicas", 3), REPLICA_PATH, users) as servers,
    ):
        yield [f"--against={url_of(server)}" for server in servers]


def verify(writer: Writer, options: Sequence[str]) -> list[str]:
    """Print the report. Return [PASSED], or the verdicts of the findings, or else those of the gaps.

    Raises NotInstalled if the writer's source is missing.
    """
    environment = os.environ | {
        "PATH": f"{writer.prefix / 'bin'}{os.pathsep}{os.environ['PATH']}",
        "WRITER_PREFIX": str(writer.prefix),
    }
    config = os.path.relpath(EXAMPLES / writer.name / "chsim.toml")
    source = SOURCES[writer.source]() if writer.source else nullcontext("")
    with source as address, tempfile.TemporaryDirectory() as folder:
        environment["WRITER_SOURCE"] = address
        report = Path(folder, "report.xml")
        command = [str(Path(sys.executable).with_name("chsim")), "verify", "--config", config]
        command += ["--budget", "24h"]  # without one, a plan with a finding ends after five minutes
        with subprocess.Popen([*command, "--junit", report, *options], env=environment) as process:
            try:
                status = process.wait()
            except KeyboardInterrupt:  # verify got it too, and must end the program
                sys.exit(process.wait() or 130)
        return verdicts(status, report)


def verdicts(status: int, report: Path) -> list[str]:
    if status == 0:
        return [PASSED]
    if not report.exists() or not report.stat().st_size:
        return [f"no report (exit code {status})"]
    problems = ElementTree.parse(report).iter("failure" if status == 1 else "error")
    return sorted({each.get("type", "inconclusive") for each in problems})


def check(writer: Writer, options: Sequence[str], install_only: bool, on_reference: bool) -> tuple[bool, str]:
    """Return whether the result is as recorded, and its text for the summary."""
    try:
        install(writer)
    except (OSError, subprocess.CalledProcessError) as problem:
        return False, f"not installed: {problem}"
    if install_only:
        return True, str(writer.prefix)
    start = time.monotonic()
    try:
        if on_reference:
            with reference_options(writer) as against:
                found = verify(writer, [*against, *(options or writer.confirm or ())])
        else:
            found = verify(writer, options)
    except NotInstalled as problem:
        return False, f"not started: {problem}"
    text = f"{', '.join(found)} in {time.monotonic() - start:.0f} s"
    if options:
        text += " with the given options"
    return (True, text) if writer.verdict in found else (False, f"{text}, but {writer.verdict} is recorded")


def main(arguments: list[str]) -> int:
    usage = "%(prog)s [--list | --install-only | --reference] [NAME...] [-- OPTIONS OF VERIFY]"
    parser = argparse.ArgumentParser("scripts/verify-writers", usage, __doc__)
    parser.add_argument("names", nargs="*", metavar="NAME", help="a folder in examples/writers; default: all")
    parser.add_argument("--list", action="store_true", help="print the names, versions and recorded verdicts")
    parser.add_argument("--install-only", action="store_true", help="install, and print the folder of each tool")
    parser.add_argument("--reference", action="store_true", help="confirm the findings on ClickHouse 26.11")
    end = arguments.index("--") if "--" in arguments else len(arguments)
    given, options = parser.parse_intermixed_args(arguments[:end]), arguments[end + 1 :]
    known = writers()
    if unknown := [name for name in given.names if name not in known]:
        parser.error(f"Unknown writer {unknown[0]!r}. See --list.")
    if any(each.partition("=")[0] == "--junit" for each in options):
        parser.error("The script uses --junit itself. Use --html or --format json.")
    chosen = [known[name] for name in given.names or known]
    if given.reference:
        if given.names and not options and (unfit := [each.name for each in chosen if each.confirm is None]):
            parser.error(f"{unfit[0]} has no cells for the reference. Give options of verify after --.")
        chosen = [each for each in chosen if given.names or each.confirm is not None]
    if given.list:
        results = [(True, f"{each.version:<10}{each.verdict}") for each in chosen]
    else:
        results = [check(each, options, given.install_only, given.reference) for each in chosen]
    width = max(len(each.name) for each in chosen)
    for writer, (_, text) in zip(chosen, results, strict=True):
        print(f"{writer.name:<{width}}  {text}")
    return 0 if all(is_right for is_right, _ in results) else 1


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
