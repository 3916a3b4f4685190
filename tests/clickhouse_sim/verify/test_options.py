"""The command that repeats one run of `chsim verify`."""

from clickhouse_sim.verify.options import Options


def test_it_keeps_the_ports_and_replaces_the_choice_of_runs():
    options = Options(("load", "a b"), keys={"t": ("a", "b")}, faults=("x", "y"), seed=3, port=1, native_port=2)
    assert options.repeat_command("y", 4) == (
        "chsim verify --key t=a,b --port 1 --native-port 2 --faults y --position 4 -- load 'a b'"
    )
