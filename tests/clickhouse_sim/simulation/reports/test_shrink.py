"""The shrinker, on failures that can be told from the draws alone."""

from __future__ import annotations

import random
from collections.abc import Callable, Sequence

from clickhouse_sim.simulation.reports.shrink import Play, Shrinker
from clickhouse_sim.simulation.world.tape import Draw


def tape(length: int, seed: int = 0) -> list[Draw]:
    drawn = random.Random(seed)
    return [Draw(drawn.choice("abc"), 10, drawn.randrange(10)) for _ in range(length)]


def playing(fails: Callable[[Sequence[Draw]], bool]) -> Play:
    """A history that reads the tape to its end as it stands there."""
    return lambda draws: draws if fails(draws) else None


def test_what_does_not_matter_becomes_plain_and_what_matters_stays() -> None:
    def fails(draws: Sequence[Draw]) -> bool:
        return sum(draw.taken == 7 for draw in draws) >= 2

    draws = tape(400)
    shrinker = Shrinker(draws, playing(fails), budget=2000)
    shrinker.run()
    assert fails(shrinker.best)
    assert [draw.taken for draw in shrinker.best if draw.taken] == [7, 7]
    assert shrinker.cost == (2, 2)
    assert not shrinker.is_used_up


def test_an_interrupt_keeps_the_best_tape_so_far() -> None:
    def play(draws: Sequence[Draw]) -> Sequence[Draw]:
        if shrinker.played == 2:
            raise KeyboardInterrupt
        return draws

    shrinker = Shrinker(tape(400), play, budget=100)
    before = shrinker.cost
    shrinker.run()
    assert (shrinker.is_interrupted, shrinker.played) == (True, 2)
    assert shrinker.cost < before


def test_the_budget_is_kept_and_the_best_so_far_still_fails() -> None:
    def fails(draws: Sequence[Draw]) -> bool:
        return any(draw.taken == 3 for draw in draws)

    shrinker = Shrinker(tape(400), playing(fails), budget=3)
    shrinker.run()
    assert shrinker.played == 3
    assert shrinker.is_used_up
    assert fails(shrinker.best)


def test_a_failure_without_any_draw_shrinks_to_nothing() -> None:
    shrinker = Shrinker(tape(50), playing(lambda draws: True), budget=100)
    shrinker.run()
    assert shrinker.best == []


def test_a_label_that_does_not_matter_goes_at_once() -> None:
    def fails(draws: Sequence[Draw]) -> bool:
        return any(draw.label == "a" and draw.taken == 5 for draw in draws)

    shrinker = Shrinker(tape(200), playing(fails), budget=3)
    shrinker.run()
    assert {draw.label for draw in shrinker.best if draw.taken} == {"a"}


def test_the_simplest_tape_is_what_was_read_of_it() -> None:
    """The history ends with its third draw, and has two options where more stand on the tape."""

    def play(draws: Sequence[Draw]) -> Sequence[Draw] | None:
        made = [draw._replace(options=2, taken=draw.taken % 2) for draw in draws[:3]]
        return made if sum(draw.taken for draw in made) >= 1 else None

    shrinker = Shrinker([Draw("a", 10, 9)] * 50, play, budget=2)
    shrinker.run()
    assert shrinker.best == [Draw("a", 2, 1)] * 3
