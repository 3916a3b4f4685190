"""Whatever plan the gate accepts keeps every row once, in a model that tracks each row."""

import random
import re
from collections import Counter

import pytest

from clickhouse_sim.inspector.diagnosis.diagnosis import Diagnosis
from clickhouse_sim.inspector.diagnosis.remedies.effects import Harm, Run
from clickhouse_sim.inspector.diagnosis.remedies.steps import Action, Step, renaming
from tests.support.tracked_rows import PATH, history

HARMS = ("destroyed", "doubled", "left out", "miscounted")


def sql(replica, statement):
    return Step(Action.SQL, replica, value=statement)


def random_steps(rng, table):
    """Return a few steps that belong together. They name parts and directories that exist, or soon may."""
    replica, other = rng.sample(list(table.servers), 2)
    server, znodes = table.servers[replica], f"{PATH}/replicas/{replica}"
    part = rng.choice([*map(str, server.active), "1_0_0_0", "2_1_1_0"])
    directory = rng.choice([*server.detached, part])
    bare = re.sub(r"^[a-z]+_|_try\d+$", "", directory)
    stop, start = Step(Action.STOP, replica), Step(Action.START, replica)
    restart, restore = (sql(replica, f"SYSTEM {verb} REPLICA db.t") for verb in ("RESTART", "RESTORE"))
    drop = sql(other, f"SYSTEM DROP REPLICA '{replica}' FROM ZKPATH '{PATH}'")
    attach = sql(replica, f"ALTER TABLE db.t ATTACH PART '{bare}'")
    choices = [
        *([[restart, restore]] * 4),
        [restore, *(sql(replica, f"ALTER TABLE db.t ATTACH PART '{name}'") for name in server.active)],
        [restore, attach],
        [restart],
        [attach],
        [renaming(replica, "db.t", directory, bare), attach],
        [sql(replica, f"ALTER TABLE db.t {rng.choice(('DETACH', 'DROP'))} PART '{part}'")],
        [sql(replica, f"ALTER TABLE db.t DROP DETACHED PART '{directory}' SETTINGS allow_drop_detached = 1")],
        [drop],
        [stop, drop],
        [sql(replica, "DETACH TABLE db.t"), drop, sql(replica, "ATTACH TABLE db.t")],
        [Step(Action.DELETE_ZNODE, target=PATH)],
        [Step(Action.SET_ZNODE, target=f"{znodes}/flags/force_restore_data"), restart],
        [stop, Step(Action.SET_ZNODE, target=f"{znodes}/is_lost", value="1"), start],
        [stop, Step(Action.REMOVE_PART, replica, part, "db.t"), start],
        [rng.choice((stop, sql(replica, "DETACH TABLE db.t"), sql(replica, "TRUNCATE TABLE db.t")))],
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
    if exact and all(map(after.works, after.members)):
        counts = {len(after.servers[replica].rows) for replica in after.members}
        if counts != {int(exact[1])}:
            return "miscounted"
    return ""


def outcomes(seed, plans=8):
    """Yield the origin, the steps and the outcome of each plan for one history."""
    rng = random.Random(seed)
    table = history(rng)
    diagnosis = Diagnosis(table.snapshot(), 5)
    printed = [found.steps for found in diagnosis.root_causes() if found.steps]
    drawn = [[step for _ in range(rng.randint(1, 4)) for step in random_steps(rng, table)] for _ in range(plans)]
    for origin, steps in [*(("printed", each) for each in printed), *(("random", each) for each in drawn)]:
        review = diagnosis.gate.review(steps, PATH)
        if review.risk:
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
    # A gate that refuses everything would pass too.
    assert counts["printed", "moved"] > len(seeds) / 3
    assert counts["random", "moved"] > counts["random", "refused"] / 4 > 0


@pytest.mark.parametrize(
    ("ignored", "expected"),
    [(Harm.DESTROYED, "destroyed"), (Harm.DOUBLED, "doubled"), (Harm.LEFT_OUT, "left out")],
)
def test_the_model_notices_a_gate_without_one_of_its_rules(monkeypatch, ignored, expected):
    record = Run._record
    monkeypatch.setattr(Run, "_record", lambda run, harm, *rest: harm is ignored or record(run, harm, *rest))
    assert any(outcome == expected for *_, outcome in violations(range(120)))
