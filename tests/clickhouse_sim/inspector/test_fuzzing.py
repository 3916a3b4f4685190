"""A damaged snapshot is refused with a message, or else every command can read it."""

from __future__ import annotations

import json
import random
from functools import cache

from clickhouse_sim.inspector.sources.snapshot_file import snapshot_lines
from tests.support.fuzzing import mutations
from tests.support.inspected import Tree, alter, chsim, get, merge, mutate

TOKENS = [b"\n", b"\t", b"-", b"_", b"0", b"9" * 25, b"9" * 5000, b"\xff", "²".encode(), b"'", b"\\", b"/"]
VALUES = [None, "", "x", "\ud800", "²", -1, 10**30, 1e300, float("nan"), float("inf"), True, [], {}, [[]], {"a": 1}]
COMMANDS = [["check"], ["why"], ["queue"], ["log"], ["check", "--format", "pretty"], ["why", "--format", "pretty"]]


@cache
def intact() -> bytes:
    tree = Tree().behind(last_exception="failed", num_tries=20, last_attempt_time="2023-11-14 22:00:00").mutation()
    for text in (merge("all_0_0_0", "all_1_1_0", "all_0_1_1"), mutate("all_0_1_1", "all_0_1_1_5"), alter(1)):
        tree.queue("r2", text)
    tree.queue("r1", merge("all_0_0_0", "all_1_1_0", "all_0_1_1"), is_currently_executing=1)
    tree.report("r1", "merges", result_part_name="all_0_1_1", elapsed=5.0, progress=0.5)
    tree.put("log/log-0000000000", get("all_2_2_0")).put("block_numbers/all/block-0000000003", ephemeral_owner=1)
    tree.put("quorum/status", "version: 1\npart_name: all_1_1_0\nrequired_number_of_replicas: 2\nreplicas:\nr1\n")
    return b"".join(snapshot_lines(tree.snapshot()))


def places(value):
    """Yield the container and key of every value."""
    for key in value if isinstance(value, dict) else range(len(value)) if isinstance(value, list) else ():
        yield value, key
        yield from places(value[key])


def inputs(seed, count):
    """Yield the file with damaged bytes, a value of another type, or damaged text in a znode or its name."""
    rng = random.Random(seed)
    for data in mutations([intact()], TOKENS, seed, count):
        yield data, rng.choice(COMMANDS)
        for _ in range(3):
            records = list(map(json.loads, intact().splitlines()))
            for _ in range(3):
                record = rng.choice([records[0], *rng.sample(records, 5)])
                if "path" in record and rng.random() < 0.8:
                    key = "value" if "value" in record and rng.random() < 0.8 else "path"
                    (text,) = mutations([f"{record[key]} ".encode(errors="replace")], TOKENS, rng.random(), 1)
                    record[key] = text.decode(errors="surrogateescape").removesuffix(" ")
                else:
                    container, key = rng.choice(list(places(record)))
                    container[key] = json.loads(json.dumps(rng.choice(VALUES)))
            yield "\n".join(map(json.dumps, records)).encode(), rng.choice(COMMANDS)


def read(case, folder) -> bool:
    data, command = case
    (path := folder / "snapshot.jsonl").write_bytes(data)
    result = chsim(*command, "--snapshot", path)
    assert result.exit_code != 2 or "cannot load" in result.stderr, result.stderr
    return result.exit_code != 2


def test_damaged_snapshots(tmp_path):
    assert {read(each, tmp_path) for each in inputs(0, 40)} == {True, False}
