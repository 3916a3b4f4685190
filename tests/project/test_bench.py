"""The benches' own ground: equal rows for everybody, figures as rows, processes that are gone afterwards."""

from __future__ import annotations

import socket
import sys
from pathlib import Path

import psutil
import pytest
from click.testing import CliRunner

from benchmarks import play, reference_server, zookeeper
from benchmarks.__main__ import main
from benchmarks.blocks import Block
from benchmarks.clickhouse_pair import ClickHousePair
from benchmarks.clickhouse_server import ClickHouseServer
from benchmarks.pairs import Pairs
from benchmarks.processes import NotInstalled, NotMeasured, Process, free_ports
from benchmarks.report import Row, compared, in_turns
from benchmarks.stages import stages
from benchmarks.zookeeper import ZooKeeper


def test_all_forms_of_a_block_hold_the_same_rows() -> None:
    block = Block(254, 3)
    days, keys, texts = (column.to_pylist() for column in block.arrow.columns)
    expected = b""
    for day, key, text in zip(days, keys, texts, strict=True):
        days_since_1970 = day.toordinal() - 719_163
        expected += days_since_1970.to_bytes(2, "little") + key.to_bytes(8, "little") + bytes([len(text)]) + text
    assert keys == [254, 255, 256]
    assert block.row_binary == expected
    lines = [f"{day}\t{key}\t{text.decode()}" for day, key, text in zip(days, keys, texts, strict=True)]
    assert block.tab_separated.decode().splitlines() == lines


def test_a_row_has_a_ratio_only_beside_something() -> None:
    assert compared("a", 3.0, "b", 2.0, "{:.0f} s", False) == Row("a", "3 s", "b", "2 s", 1.5, False)
    assert compared("a", 3.0, "", None, "{:.0f} s") == Row("a", "3 s")


@pytest.mark.parametrize(("larger_is_better", "verdict"), [(True, "1.2, met"), (False, "1.2, missed")])
def test_a_target_applies_to_the_ratio(larger_is_better: bool, verdict: str) -> None:
    assert compared("a", 3.0, "b", 2.0, "{}", larger_is_better, 1.2).verdict == verdict
    assert compared("a", 3.0, "b", None, "{}", larger_is_better, 1.2).verdict == ""


def test_works_take_turns_after_a_warm_up() -> None:
    order: list[str] = []
    in_turns((lambda: order.append("a"), lambda: order.append("b")), rounds=2)
    assert order == ["a", "b"] * 3


def test_a_process_that_ends_too_early_is_told_with_its_last_words(tmp_path: Path) -> None:
    process = Process([sys.executable, "-c", "print('no such key'); raise SystemExit(1)"], tmp_path / "log")
    with pytest.raises(NotMeasured, match=r"(?s)exited while waiting until it serves.*no such key"):
        process.wait_until(lambda: False, "it serves")


def test_a_stopped_process_is_gone(tmp_path: Path) -> None:
    process = Process([sys.executable, "-c", "import time; time.sleep(600)"], tmp_path / "log")
    process.stop()
    assert not psutil.pid_exists(process.pid)
    process.stop()


def test_free_ports_differ() -> None:
    assert len(set(free_ports(20))) == 20


def test_a_free_port_is_reserved_for_a_server() -> None:
    address = ("127.0.0.1", *free_ports(1))
    with socket.socket() as other, pytest.raises(OSError, match="in use"):
        other.bind(address)
    socket.create_server(address).close()


class _IdleServer(ClickHouseServer):
    def _find_program(self):
        return "sleep"

    def _launch(self):
        return Process(["sleep", "60"], self._folder / "output")

    def _answers(self):
        return True


@pytest.mark.parametrize("end", [ClickHouseServer.stop, ClickHouseServer.kill])
def test_a_stopped_server_keeps_its_ports(tmp_path: Path, end) -> None:
    server = _IdleServer("r1", tmp_path / "r1", "127.0.0.1:0")
    server.start()
    with socket.create_server(("127.0.0.1", 0)) as unreserved:
        server.tcp_port = unreserved.getsockname()[1]
    end(server)
    with socket.socket() as other, pytest.raises(OSError, match="in use"):
        other.bind(("127.0.0.1", server.tcp_port))


def test_what_is_not_installed_is_said_with_the_way_to_install_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(zookeeper.shutil, "which", lambda *_, **__: None)
    with pytest.raises(NotInstalled, match="apt-get install -y zookeeper"):
        ZooKeeper(tmp_path / "zookeeper")
    somewhere = object.__new__(ZooKeeper)
    somewhere.address = "127.0.0.1:2181"
    monkeypatch.setattr(reference_server, "PYTHON", tmp_path / "absent")
    with pytest.raises(NotInstalled, match="scripts/peers reference"), ClickHousePair(tmp_path / "pair", somewhere):
        pass
    assert [row.beside for row in Pairs((), None, "install it").missing()] == ["install it"]


@pytest.mark.slow
def test_a_small_request_takes_few_hand_overs() -> None:
    counts = [float(row.ours) for row in stages(10) if "hand-overs" in row.what]
    select, writer, fetcher = counts
    assert 1 <= select < 2
    assert writer < 6
    assert fetcher < 3


def test_play_names_a_missing_browser(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(play.shutil, "which", lambda _: None)
    (row,) = play._browser_rows("insert", "full-pool")
    assert "scripts/peers chromium" in row.beside


def test_an_unknown_bench_is_wrong_usage() -> None:
    result = CliRunner().invoke(main, ["speed"])
    assert result.exit_code == 2
    assert "catch-up" in result.output
