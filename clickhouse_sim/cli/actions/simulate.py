"""Implements `chsim simulate`: runs simulations, records them and reports the results."""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Iterable, Sequence
from pathlib import Path

import click

from clickhouse_sim.cli.output.failures import INTERRUPTED
from clickhouse_sim.cli.output.messages import narrate
from clickhouse_sim.cli.output.progress import progress_bar
from clickhouse_sim.cli.output.render import Renderer
from clickhouse_sim.cli.output.simulation_reports import (
    compared_lines,
    compared_values,
    other_way,
    sentences,
    shrunk_lines,
    shrunk_values,
)
from clickhouse_sim.simulation.harness.recording import Recording
from clickhouse_sim.simulation.properties.broken import INVARIANTS
from clickhouse_sim.simulation.properties.defects import DEFECTS
from clickhouse_sim.simulation.reports.batch import judge_seeds, silence
from clickhouse_sim.simulation.reports.replay import replay as replayed
from clickhouse_sim.simulation.reports.run_folder import RecordedRun, read_run, replay_command, write_run
from clickhouse_sim.simulation.reports.shrink import Shrinker
from clickhouse_sim.simulation.reports.verdict import Ending, Verdict, judge, judged
from clickhouse_sim.simulation.runners.registry import ALL_PLANS
from clickhouse_sim.simulation.scenarios.lessons import is_lesson, scenario_text
from clickhouse_sim.simulation.scenarios.narrator import row_findings
from clickhouse_sim.simulation.scenarios.play import play_scenario
from clickhouse_sim.simulation.scenarios.scenario import Scenario
from clickhouse_sim.simulation.world.tape import Draw, Tape
from clickhouse_sim.simulation.world.trace import first_difference
from clickhouse_sim.terminal.escaping import printable
from replica.protocol.plurals import counted

_GOLDEN = INVARIANTS.add("the transcript matches the .golden file")


def one_seed(seed: int, plan_name: str, runs: Path, renderer: Renderer) -> int:
    """Run and record one simulation. Return the exit code."""
    verdict, folder = _record(seed, plan_name, Tape(seed), runs)
    renderer.record(_values(seed, verdict, folder), _sentence(f"seed {seed}", verdict))
    _tell_more(verdict, folder)
    return verdict.ending.exit_code


def many_seeds(seeds: range, plan_name: str, jobs: int, runs: Path, renderer: Renderer) -> int:
    """Run many seeds and record the failures. Return the exit code of the worst result."""
    failures: list[Verdict] = []
    sometimes: Counter[str] = Counter()
    played, begun = 0, time.monotonic()
    try:
        with renderer.records() as print_record:
            for played, (seed, verdict) in enumerate(judge_seeds(seeds, plan_name, jobs), start=1):
                if verdict.ending is not Ending.HELD:
                    failures.append(verdict)
                    recorded, folder = _record(seed, plan_name, Tape(seed), runs)
                    print_record(_values(seed, verdict, folder), _sentence(f"seed {seed}", verdict))
                    narrate(f"  {replay_command(folder)}")
                    verdict = recorded
                if verdict.report is not None:
                    sometimes.update(verdict.report.sometimes)
                if played % 50 == 0:
                    rate = played / (time.monotonic() - begun)
                    narrate(f"{played} of {len(seeds)} seeds, {len(failures)} failed, {rate:.1f} per second")
    finally:
        narrate(f"{counted(played, 'seed')}, {len(failures)} failed")
        _tell_sometimes(sometimes)
    return _worst(failures)


def scenario(file: Path, accept: bool, runs: Path) -> int:
    """Run a scenario and print its transcript. Return the exit code. Raises ScenarioError, OSError.

    `file` may also be the name of a lesson, which has no golden file.
    """
    story = Scenario.parse(scenario_text(file))
    if accept and is_lesson(file):
        raise click.UsageError("--accept needs a scenario file, not a lesson.")
    silence()
    recording, tape = Recording(), Tape.replaying(())
    transcript: list[str] = []

    def print_line(line: str) -> None:
        transcript.append(line)
        click.echo(printable(line))

    verdict = judged(lambda: play_scenario(story, print_line, recording, tape), recording)
    golden = file.with_suffix(".golden")
    if accept and verdict.ending is Ending.HELD:
        golden.write_text("".join(f"{line}\n" for line in transcript), "utf-8")
        narrate(f"Wrote {golden}")
    elif verdict.ending is Ending.HELD and not is_lesson(file) and golden.is_file():
        verdict = _compared(transcript, scenario_text(golden).splitlines(), golden)
    folder = _new_folder(runs, file.stem)
    write_run(folder, story.title, None, tape, verdict, recording)
    for finding in row_findings(recording, are_expected=verdict.ending is Ending.HELD):
        narrate(finding)
    narrate(_sentence(story.title, verdict))
    narrate(f"Timeline: {folder / 'story.html'}   events: {folder / 'events.log'}")
    return verdict.ending.exit_code


def _compared(transcript: list[str], golden: list[str], file: Path) -> Verdict:
    difference = first_difference(transcript, golden)
    if difference is None:
        return Verdict(Ending.HELD)
    where = f"line {difference.position + 1} of {file}"
    message = f"{where} is {difference.other!r}, the transcript has {difference.one!r}"
    return Verdict(Ending.BROKEN, _GOLDEN, message)


def replay(folder: Path, renderer: Renderer) -> int:
    """Replay a run. Return its recorded exit code if the replay is identical, otherwise 2."""
    run = read_run(folder)
    silence()
    again = replayed(run)
    verdict = again.verdict if again.is_identical else Verdict(Ending.UNDECIDED, message=other_way(again))
    said = [_sentence(f"seed {run.seed}", verdict), *(f"  {line}" for line in compared_lines(again))]
    renderer.record(_values(run.seed, verdict, folder) | compared_values(again), "\n".join(said))
    return verdict.ending.exit_code


def shrink(folder: Path, histories: int, runs: Path, renderer: Renderer) -> int:
    """Shrink the tape of a run that failed, and record the simpler one."""
    run = read_run(folder)
    if run.verdict.ending is Ending.HELD:
        narrate("Nothing to shrink: all invariants held in this run.")
        return Ending.HELD.exit_code
    silence()
    if _failing(run, run.draws) is None:
        return _does_not_fail(run, folder, renderer)
    narrate(f"Running up to {counted(histories, 'simulation')}. Press Ctrl-C to record the simplest run so far.")
    with progress_bar("Shrinking") as update:

        def play(draws: Sequence[Draw]) -> Sequence[Draw] | None:
            update(f"Shrinking: {counted(shrinker.cost.chosen, 'non-default choice')}", shrinker.played, histories)
            return _failing(run, draws)

        shrinker = Shrinker(run.draws, play, histories)
        before = shrinker.cost
        shrinker.run()
    verdict, shrunk = _record(run.seed, run.plan_name, Tape.replaying(shrinker.best), runs)
    said = [_sentence(f"seed {run.seed}", verdict), *(f"  {line}" for line in shrunk_lines(before, shrinker))]
    renderer.record(_values(run.seed, verdict, shrunk) | shrunk_values(before, shrinker), "\n".join(said))
    _tell_more(verdict, shrunk)
    return INTERRUPTED if shrinker.is_interrupted else verdict.ending.exit_code


def _does_not_fail(run: RecordedRun, folder: Path, renderer: Renderer) -> int:
    """Report that the recorded failure cannot be reproduced."""
    verdict = Verdict(
        Ending.UNDECIDED,
        message="nothing to shrink: the recorded failure no longer reproduces. To see what changed, "
        f"run: {replay_command(folder)}",
    )
    renderer.record(_values(run.seed, verdict, folder), _sentence(f"seed {run.seed}", verdict))
    return verdict.ending.exit_code


def _failing(run: RecordedRun, draws: Sequence[Draw]) -> Sequence[Draw] | None:
    """Fits `shrink.Play`."""
    tape = Tape.replaying(draws)
    return tape.draws if judge(run.seed, run.plan, tape=tape).is_same_failure(run.verdict) else None


def _record(seed: int, plan_name: str, tape: Tape, runs: Path) -> tuple[Verdict, Path]:
    silence()
    recording = Recording()
    verdict = judge(seed, ALL_PLANS[plan_name], tape=tape, recording=recording)
    folder = _new_folder(runs, seed)
    write_run(folder, f"seed {seed}", (seed, plan_name), tape, verdict, recording)
    return verdict, folder


def _new_folder(runs: Path, what: int | str) -> Path:
    """A folder of its own also for two runs of one second. Raises UsageError where there can be none."""
    try:
        runs.mkdir(parents=True, exist_ok=True)
    except OSError as problem:
        raise click.UsageError(f"{runs}: {problem.strerror}; choose another directory with --runs.") from None
    name = f"{time.strftime('%Y%m%d-%H%M%S')}-{what}"
    taken = 1
    while (folder := runs / (name if taken == 1 else f"{name}-{taken}")).exists():
        taken += 1
    return folder


def _worst(verdicts: Iterable[Verdict]) -> int:
    """A broken property counts most, then what did not converge, then what is undecided."""
    order = (Ending.BROKEN, Ending.DID_NOT_CONVERGE, Ending.UNDECIDED)
    endings = {verdict.ending for verdict in verdicts}
    return next((ending.exit_code for ending in order if ending in endings), 0)


def _tell_sometimes(counts: Counter[str]) -> None:
    """Print the reached states, most frequent first, then the others, and then the defects that were met."""
    reached = [f"{count} × {state}" for state, count in counts.most_common() if count and state not in DEFECTS]
    narrate(f"Reached: {', '.join(reached) or 'nothing'}")
    if never := [state for state, count in counts.items() if not count]:
        narrate(f"Never reached: {', '.join(never)}")
    if met := [f"{counts[defect]} × {defect}" for defect in DEFECTS if counts[defect]]:
        narrate(f"Defects of ClickHouse: {', '.join(met)}")


def _values(seed: int, verdict: Verdict, folder: Path) -> dict[str, object]:
    return {
        "seed": seed,
        "ending": str(verdict.ending),
        "property": verdict.property,
        "message": verdict.message,
        "run": str(folder),
    }


def _sentence(what: str, verdict: Verdict) -> str:
    about = verdict.failure_text()
    return f"{what}: {verdict.ending.text}" + (f"\n  {about}" if about else "")


def _tell_more(verdict: Verdict, folder: Path) -> None:
    report = verdict.report
    if report is not None:
        for sentence in sentences(report):
            narrate(sentence)
        _tell_sometimes(Counter(report.sometimes))
    narrate(f"Timeline: {folder / 'story.html'}   events: {folder / 'events.log'}")
    narrate(f"Replay: {replay_command(folder)}")
