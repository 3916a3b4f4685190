"""Which tables and columns are compared: automatic keys, `--tables` and scratch tables."""

from collections import Counter

import pytest

from clickhouse_sim.verify.history.tables import Contents, Roles, Tables
from clickhouse_sim.verify.judge.tables.comparison import differences, diverged
from clickhouse_sim.verify.judge.tables.keys import automatic_keys
from clickhouse_sim.verify.judge.tables.table_choice import selected, without_scratch
from clickhouse_sim.verify.options.errors import BadOptions


def table(text, roles=None, unmerged=None):
    """`text` has the header and the rows, separated by spaces. Commas separate the values."""
    columns, *rows = (tuple(each.split(",")) for each in text.split())
    return Contents(columns, {"r1": Counter(rows)}, roles or Roles(), unmerged and table(unmerged, roles))


def tables(**contents):
    named = {name if "." in name else f"default.{name}": each for name, each in contents.items()}
    found = {name: table(each) if isinstance(each, str) else each for name, each in named.items()}
    return Tables(found, {name: name for name in found})


def counts(expected, found, keys):
    return {each.table: (each.lost, each.duplicated, each.changed) for each in differences(expected, found, keys)}


def test_varying_columns_are_left_out_with_a_note():
    first, second = tables(t="id,at 1,a 2,a", u="id 1"), tables(t="id,at 1,b 2,c", u="id 1")
    keys, (note,) = automatic_keys({}, first, second)
    assert keys == {"default.t": ("id",)}
    assert note.endswith("not compared: `at` of default.t.")
    assert automatic_keys({"default.t": ("at",)}, first, second) == ({}, [])


SUM, MAXIMUM = Roles(sums=True, totals=("v",)), Roles(sums=True, totals=("n",))
REFUSED = {
    "constant remainder": (table("id,kind a,x b,x"), table("id,kind c,x d,x")),
    "equal rows within a second": (table("at,kind a,x a,x"), table("at,kind b,x b,x")),
    "one ambiguous pair": (table("id,at 1,a 2,b 2,c"), table("id,at 1,d 2,e 2,f")),
    "no remainder": (table("at a"), table("at b")),
    "default values": (table("id,name,at 0,,a"), table("id,name,at 0,,b")),
    "total": (table("k,v 1,5", SUM, "k,v 1,5"), table("k,v 1,7", SUM, "k,v 1,7")),
    "versions": (table("id,v 1,b", None, "id,v 1,a 1,b"), table("id,v 1,d", None, "id,v 1,c 1,d")),
}


@pytest.mark.parametrize(("one", "other"), REFUSED.values(), ids=REFUSED)
def test_no_key_if_a_loss_could_be_missed(one, other):
    keys, (note,) = automatic_keys({}, tables(t=one), tables(t=other))
    assert keys == {}
    assert note.startswith("default.t differs between runs in")


@pytest.mark.parametrize(
    "other",
    ["id,n,at 1,6,b 2,5,b", "id,n,at 1,5,b", "id,n,at 1,5,b 3,7,b 4,8,b", "id,m,at 1,5,b 2,6,b"],
    ids=["permuted values", "fewer rows", "other rows", "other columns"],
)
def test_no_key_if_the_runs_differ_in_more_than_whole_columns(other):
    assert automatic_keys({}, tables(t="id,n,at 1,5,a 2,6,a"), tables(t=other))[0] == {}


def test_a_varying_version_does_not_hide_a_lost_update():
    first = tables(t=table("id,name,v 1,new,b", None, "id,name,v 1,old,a 1,new,b"))
    second = tables(t=table("id,name,v 1,new,d", None, "id,name,v 1,old,c 1,new,d"))
    lost = tables(t=table("id,name,v 1,old,e", None, "id,name,v 1,old,e"))
    keys, _ = automatic_keys({}, first, second)
    assert (counts(first, second, keys), counts(first, lost, keys)) == ({}, {"default.t": (0, 0, 1)})


def test_a_time_next_to_repeatable_totals_is_left_out():
    first = tables(t=table("k,n,last 1,2,b", MAXIMUM, "k,n,last 1,1,a 1,1,b"))
    second = tables(t=table("k,n,last 1,2,d", MAXIMUM, "k,n,last 1,1,c 1,1,d"))
    assert automatic_keys({}, first, second)[0] == {"default.t": ("k", "n")}


def load(run, loads="123", parents="12"):
    """Three loads, of which the last one remains. Each of its rows has a child and a grandchild."""
    return tables(
        leaves=f"value,parent x,{run}c1 x,{run}c2",
        children="value,parent,row " + " ".join(f"x,{run}p{each},{run}c{n}" for n, each in enumerate(parents, 1)),
        items=f"id,load,row 1,{run}3,{run}p1 2,{run}3,{run}p2",
        loads="at,load,status " + " ".join(f"{run}t{n},{run}{each},done" for n, each in enumerate(loads)),
    )


@pytest.mark.parametrize(
    ("found", "expected"),
    [
        (load("c"), {}),
        (load("c", loads="13"), {"default.loads": (1, 0, 0)}),
        (load("c", loads="1233"), {"default.loads": (0, 1, 0)}),
        (load("c", loads="133"), {"default.loads": (1, 1, 0)}),
        (load("c", parents="22"), {"default.children": (1, 1, 0)}),
    ],
    ids=["right", "lost", "duplicated", "both", "both in a child"],
)
def test_a_generated_id_that_refers_to_identified_rows_tells_rows_apart(found, expected):
    keys, _ = automatic_keys({}, load("a"), load("b"))
    assert keys["default.loads"] == ("load", "status")
    assert counts(load("a"), found, keys) == expected


def test_a_value_that_recurs_in_another_run_is_not_a_generated_id():
    first, second = tables(t="id,ms 1,7", u="kind,ms x,7 x,8"), tables(t="id,ms 1,9", u="kind,ms x,9 x,8")
    assert list(automatic_keys({}, first, second)[0]) == ["default.t"]


def test_a_list_of_ids_may_refer_to_deleted_rows():
    def run(name):
        return tables(
            t=f"id,row 1,{name}1",
            deleted=f"row {name}2 {name}3",
            lines=f"line {name}4 {name}5",
            u=f"row,v {name}6,x {name}7,x",
        )

    assert list(automatic_keys({}, run("a"), run("b"))[0]) == ["default.t", "default.deleted"]


@pytest.mark.parametrize(
    "make",
    [
        lambda run: f"load,kind {run}1,x {run}1,x",
        lambda run: table(rows := f"load,kind {run}1,x {run}2,x", None, rows),
    ],
    ids=["shared by equal rows", "merging table"],
)
def test_a_generated_id_is_not_always_enough(make):
    first, second = (tables(t=f"id,load 1,{run}1", u=make(run)) for run in "ab")
    assert list(automatic_keys({}, first, second)[0]) == ["default.t"]


def test_two_tables_do_not_identify_each_other():
    first, second = (tables(t=rows, u=rows) for rows in ("id,kind a,x b,x", "id,kind c,x d,x"))
    assert automatic_keys({}, first, second)[0] == {}


def test_replicas_must_agree_on_generated_ids():
    keys, _ = automatic_keys({}, load("a"), load("b"))
    found = load("a")
    found.contents["default.loads"].copies["r2"] = load("b").contents["default.loads"].rows
    assert [each.replicas for each in diverged(found, keys)] == [("r2",)]


def test_tables_are_selected_by_name():
    found = tables(t="id 1", u="id 1", **{"a.v": "id 1", "a.t": "id 1", "a.w": "id 1", "b.w": "id 1"})
    assert selected(found, (), strict=True) == found
    assert list(selected(found, ("t", "v", "`b`.w"), strict=True).contents) == ["default.t", "a.v", "b.w"]
    assert list(selected(found, ("t", "gone"), strict=False).contents) == ["default.t"]


@pytest.mark.parametrize(
    ("name", "message"),
    [("event", "Did you mean 'events'"), ("w", "one of the tables a.w, b.w"), ("spread", "its local table")],
)
def test_an_unusable_table_name_is_refused(name, message):
    found = tables(events="id 1", **{"a.w": "id 1", "b.w": "id 1"})
    with pytest.raises(BadOptions, match=message):
        selected(Tables(found.contents, {}, ("default.spread",)), (name,), strict=True)


def compared(found, first, second):
    expected, (kept, leftovers) = without_scratch(first, second, first)[0], without_scratch(found, first, second)
    assert not counts(expected, without_scratch(second, first, second)[0], {})
    return counts(expected, kept, {}), leftovers


def test_a_table_that_a_clean_run_lacks_is_a_leftover():
    first, second = tables(t="id 1", once="id 1"), tables(t="id 1")
    found = tables(t="id 1 1", tmp_3f="id 1", once="id 2")
    assert compared(found, first, second) == ({"default.t": (0, 1, 0)}, ["default.tmp_3f", "default.once"])


@pytest.mark.parametrize(
    ("found", "expected"),
    [
        (tables(load_13_18_02="id 1 2"), ({}, [])),
        (tables(load_13_18_02="id 1"), ({"default.load_*": (1, 0, 0)}, [])),
        (tables(load_13_18_02="key,v 1,a 2,a"), ({"default.load_*": (0, 0, 2)}, [])),
        (tables(), ({"default.load_*": (2, 0, 0)}, [])),
        (tables(load_13_18_01="id 1", load_13_18_02="id 1 2"), ({}, ["default.load_13_18_01"])),
    ],
    ids=["right", "lost", "other columns", "missing", "abandoned attempt"],
)
def test_a_table_with_a_generated_name_is_still_compared(found, expected):
    assert compared(found, tables(load_13_17_05="id 1 2"), tables(load_13_17_07="id 1 2")) == expected


def test_tables_of_one_pattern_are_added_up():
    first, second = tables(b_aa="id 1", b_bb="id 2"), tables(b_dd="id 2", b_cc="id 1")
    assert compared(tables(b_ee="id 1", b_ff="id 1", b_gg="id 2"), first, second) == ({}, ["default.b_ff"])
    assert compared(tables(b_ee="id 1", b_ff="id"), first, second) == ({"default.b_*": (1, 0, 0)}, [])


def test_generated_names_are_matched_by_their_other_words_and_their_columns():
    def run(name, rows):
        return tables(**{f"db_{name}.x": rows, f"db_{name}.y": "id 2", f"{name}a": "id 3", f"{name}b": "key 4"})

    first, second, found = run("k", "id 1"), run("l", "id 1"), run("m", "id 1 1")
    assert compared(found, first, second) == ({"db_*.x": (0, 1, 0)}, [])
    kept = without_scratch(found, first, second)[0]
    assert list(map(kept.shown, found.contents)) == ["db_*.x", "db_*.y", "default.* (id)", "default.* (key)"]
