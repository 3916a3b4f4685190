"""Reads the steps of a story as its page does."""

import json
import threading
from contextlib import contextmanager

from clickhouse_sim.play.runs import run_scenario
from clickhouse_sim.play.server import PlayServer
from clickhouse_sim.simulation.scenarios.lessons import lessons

LESSONS = {lesson.name: lesson.text for lesson in lessons()}


def lesson(name):
    return run_scenario(LESSONS[name])


def document_in(page):
    return json.loads(page.partition('id="story" type="application/json">')[2].partition("</script>")[0])


def steps_in(document):
    decoded = []
    for value in document["values"]:
        if isinstance(value, list):
            names, items = document["shapes"][value[0]], [decoded[position] for position in value[1:]]
            value = dict(zip(names, items, strict=True)) if names else items
        decoded.append(value)
    return [decoded[position] for position in document["steps"]]


def texts(run):
    """Return each step's sentences and alarms as one string."""
    steps = steps_in(run.document)
    return [" ".join([*step["sentences"], *(alarm["text"] for alarm in step["alarms"])]) for step in steps]


def step_with(run, words, after=-1):
    """Return the number of the first step that has these words."""
    return next(number for number, text in enumerate(texts(run)) if number > after and words in text)


@contextmanager
def serving(scenario):
    with PlayServer(scenario) as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        try:
            yield server
        finally:
            server.shutdown()
            thread.join()
