"""The lessons of `chsim play`: scenarios with notes, in the files NUMBER-NAME.txt of this package."""

from __future__ import annotations

from importlib.resources import files
from pathlib import Path
from typing import NamedTuple

from clickhouse_sim.formats.text import UndecodableText, text_of
from clickhouse_sim.simulation.model.errors import ScenarioError


class Lesson(NamedTuple):
    number: int
    name: str
    text: str

    @property
    def title(self) -> str:
        return self.text.partition("\n")[0]


def lessons() -> list[Lesson]:
    found = []
    for file in files(__package__).iterdir():
        if file.name.endswith(".txt"):
            number, _, name = file.name.removesuffix(".txt").partition("-")
            found.append(Lesson(int(number), name, file.read_text("utf-8")))
    return sorted(found)


def is_lesson(source: Path) -> bool:
    """Return whether this can only be the name of a lesson. A file of that name comes first."""
    return source.is_dir() or not source.exists()


def scenario_text(source: Path) -> str:
    """Return the text of a file or, if there is none, of the lesson with that name or number.

    Raises ScenarioError and OSError.
    """
    if not is_lesson(source):
        try:
            return text_of(source.read_bytes()).replace("\r\n", "\n")
        except UndecodableText as problem:
            raise ScenarioError(f"{source}: {problem.message}") from problem
    for lesson in lessons():
        if str(source) in (lesson.name, str(lesson.number)):
            return lesson.text
    names = ", ".join(lesson.name for lesson in lessons())
    raise ScenarioError(f"{source} is neither a scenario file nor a lesson. The lessons are: {names}")
