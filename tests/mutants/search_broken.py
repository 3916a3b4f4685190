"""Search for a seed that finds each broken protocol, remember it, and write the table of docs/simulation.md.

`python tests/mutants/search_broken.py [--seeds 500] [--seconds 600] [NAME ...]`; without names all. A broken
protocol is searched with the plans that its file names, `standard` if it names none. What is found stands in
`broken/found.jsonl`, which `test_broken_protocols.py` plays again.
"""

from __future__ import annotations

import argparse
import json
import subprocess
import sys
from typing import Any

from broken_protocols import FOLDER, ROOT, BrokenProtocol

FOUND = FOLDER / "found.jsonl"
DOCUMENT = ROOT / "docs" / "simulation.md"
_BEGIN, _END = "<!-- broken protocols: begin -->\n", "<!-- broken protocols: end -->\n"


def play(name: str, plan: str, first: int, last: int, seconds: float) -> dict[str, Any] | None:
    """The first of the seeds that fails with the broken protocol, and how; None if none does in that time."""
    command = [sys.executable, str(FOLDER.parent / "broken_protocols.py"), str(FOLDER / f"{name}.txt"), plan]
    try:
        finished = subprocess.run(
            [*command, str(first), str(last)], capture_output=True, text=True, check=False, timeout=seconds
        )
    except subprocess.TimeoutExpired:
        return None
    if finished.returncode:
        raise RuntimeError(f"{name}: {finished.stderr[-2000:]}")
    return json.loads(finished.stdout) if finished.stdout else None


def search(name: str, seeds: int, seconds: float) -> dict[str, Any] | None:
    """What found it first, plan by plan."""
    for plan in BrokenProtocol.read(FOLDER / f"{name}.txt").plans:
        failure = play(name, plan, 1, seeds, seconds)
        if failure is not None:
            return {"broken": name, "plan": plan, **failure}
    return None


def remembered() -> dict[str, dict[str, Any]]:
    """What was found so far, by name."""
    lines = FOUND.read_text("utf-8").splitlines() if FOUND.exists() else []
    return {record["broken"]: record for record in map(json.loads, lines)}


def write(found: dict[str, dict[str, Any]]) -> None:
    """Remember it, and tell it in the document."""
    everything = sorted(path.stem for path in FOLDER.glob("*.txt"))
    names = [name for name in everything if name in found]
    FOUND.write_text("".join(json.dumps(found[name]) + "\n" for name in names), "utf-8")
    rows = ["| what is broken | plan | seeds needed | noticed by |", "|---|---|---|---|"]
    for name in names:
        record, what = found[name], BrokenProtocol.read(FOLDER / f"{name}.txt").what
        rows.append(f"| {what} | {record['plan']} | {record['seed']} | {record['property'] or record['ending']} |")
    for name in everything:
        if name not in found:
            broken = BrokenProtocol.read(FOLDER / f"{name}.txt")
            rows.append(f"| {broken.what} | {', '.join(broken.plans)} | | not noticed so far |")
    text = DOCUMENT.read_text("utf-8")
    head, tail = text[: text.index(_BEGIN) + len(_BEGIN)], text[text.index(_END) :]
    DOCUMENT.write_text(head + "".join(f"{row}\n" for row in rows) + tail, "utf-8")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("names", nargs="*")
    parser.add_argument("--seeds", type=int, default=500)
    parser.add_argument("--seconds", type=float, default=600, help="for each plan of each broken protocol")
    options = parser.parse_args()
    for name in options.names or sorted(path.stem for path in FOLDER.glob("*.txt")):
        failure = search(name, options.seeds, options.seconds)
        print(f"{name}: {failure or 'not found'}", flush=True)
        found = remembered()
        found.pop(name, None)
        write(found | ({} if failure is None else {name: failure}))


if __name__ == "__main__":
    main()
