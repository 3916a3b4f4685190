"""Whatever plan the rule accepts keeps every row once, in a model that tracks each row."""

import random
import re
from collections import Counter

import pytest

from clickhouse_sim.inspector.diagnosis.diagnosis import Diagnosis
from clickhouse_sim.inspector.diagnosis.remedies.rule import Review
from clickhouse_sim.inspector.diagnosis.remedies.steps import Step, Type
from tests.support.tracked_rows import PATH, history

HARMS = ("destroyed", "doubled", "left out", "miscounted")
TABLE = "db", "t"


def random_steps(rng, table):
    """Return a few steps that belong together. They name parts and directories that exist, or soon may."""
    replica, other = rng.sample(list(table.servers), 2)
    server = table.servers[replica]
    part = rng.choice([*map(str, server.active), "1_0_0_0", "2_1_1_0"])
    directory = rng.choice([*server.detached, part])
    bare = re.sub(r"^[a-z]+_|_try\d+$", "", directory)

    def own(type_, name="", text=""):
        return Step(type_, replica, TABLE, name, text)

    stop, start = Step(Type.STOP_SERVER, replica), Step(Type.START_SERVER, replica)
    restart, restore = own(Type.RESTART_REPLICA), own(Type.RESTORE_REPLICA)
    drop = Step(Type.DROP_REPLICA_AT_PATH, other, name=replica, path=PATH)
    attach = own(Type.ATTACH_PART, bare)
    choices = [
        *([[restart, restore]] * 4),
        [restore, attach],
        [restart],
        [own(Type.RENAME_DETACHED, directory, bare), attach],
        [own(Type.DROP_PART, part)],
        [own(Type.DROP_DETACHED, directory)],
        [drop],
        [stop, drop],
        [own(Type.DETACH_TABLE), drop, own(Type.ATTACH_TABLE)],
        [Step(Type.DELETE_ZNODES, path=PATH)],
        [Step(Type.FORCE_RESTORE, name=replica, path=PATH), restart],
        [stop, Step(Type.MARK_LOST, name=replica, path=PATH), start],
        [stop, own(Type.REMOVE_PART, part), start],
        [rng.choice((stop, own(Type.DETACH_TABLE), own(Type.STATEMENT, text="TRUNCATE TABLE db.t")))],
    ]
    return rng.choice(choices)


def harm(table, steps, rows):
    """Return the rule that the steps break, or "". Replication alone may lose rows too, which is not their fault."""
    idle, after = table.copy(), table.copy()
    idle.settle()
    stored, active = (
        (table.stored() & idle.stored()) - table.deleted,
        (table.active() & idle.active()) - table.deleted,
    )
    for step in steps:
        after.execute(step)
        if stored - after.stored():
            return "destroyed"
    after.settle()
    if after.doubled() - idle.doubled():
        return "doubled"
    if active - after.active(table.members.keys() - after.members.keys() if after.members else ()):
        return "left out"
    exact = re.search(r"expect (\d+) rows? from", rows)
    if exact and after.members and all(map(after.works, after.members)):
        counts = {len(after.servers[replica].rows) for replica in after.members}
        if counts != {int(exact[1])}:
            return "miscounted"
    return ""


def can_run(steps):
    """Whether no statement is for a server that the steps have stopped."""
    stopped = set()
    for step in steps:
        if step.action == "stop":
            stopped.add(step.replica)
        elif step.action == "start":
            stopped.discard(step.replica)
        elif step.action == "sql" and step.replica in stopped:
            return False
    return True


def outcomes(seed, plans=8):
    """Yield the origin, the steps and the outcome of each plan for one history."""
    rng = random.Random(seed)
    table = history(rng)
    diagnosis = Diagnosis(table.snapshot(), 5)
    printed = [found.steps for found in diagnosis.root_causes() if found.steps]
    drawn = [[step for _ in range(rng.randint(1, 4)) for step in random_steps(rng, table)] for _ in range(plans)]
    for origin, steps in [
        *(("printed", each) for each in printed),
        *(("random", each) for each in filter(can_run, drawn)),
    ]:
        review = diagnosis.rule.review(steps, PATH)
        if not review.is_safe:
            yield origin, steps, "refused"
            continue
        variants = [steps, *([*steps[: at + 1], *steps[at:]] for at in range(len(steps)))]
        harms = filter(None, (harm(table, variant, review.rows) for variant in variants))
        yield origin, steps, next(harms, "moved" if review.rows else "idle")


def violations(seeds):
    return ((seed, *found) for seed in seeds for found in outcomes(seed) if found[2] in HARMS)


@pytest.mark.parametrize(
    "seeds",
    [
        range(200),
        *(pytest.param(range(n, n + 1000), marks=pytest.mark.exhaustive) for n in range(1000, 6000, 1000)),
    ],
    ids=lambda seeds: f"from-{seeds[0]}",
)
def test_an_accepted_plan_keeps_every_row_once(seeds):
    results = [(seed, *found) for seed in seeds for found in outcomes(seed)]
    assert [result for result in results if result[3] in HARMS] == []
    counts = Counter((origin, outcome) for _, origin, _, outcome in results)
    assert counts["printed", "refused"] == 0
    # A rule that refuses everything would pass too.
    assert counts["printed", "moved"] > len(seeds) / 10
    assert counts["random", "moved"] > len(seeds) / 20


def test_no_exact_count_is_promised_beside_a_source_with_unregistered_parts():
    assert list(violations([1566, 5433])) == []


@pytest.mark.parametrize(
    ("remaining", "expected"), [("losses", "destroyed"), ("losses", "doubled"), ("decisions", "left out")]
)
def test_the_model_notices_a_rule_with_only_one_of_its_conditions(monkeypatch, remaining, expected):
    monkeypatch.setattr(Review, "is_safe", property(lambda review: not getattr(review, remaining)))
    assert any(outcome == expected for *_, outcome in violations(range(120)))
