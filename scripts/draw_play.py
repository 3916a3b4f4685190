"""Draw the README's animation: one screenshot for each step of a lesson's recording.

An optional argument names another output file.
"""

from __future__ import annotations

import shutil
import subprocess
import sys
import tempfile
from io import BytesIO
from pathlib import Path
from typing import NamedTuple

from PIL import Image
from playwright.sync_api import sync_playwright

ROOT = Path(__file__).resolve().parent.parent
LESSON = "lost-reply"
VIEWPORT = {"width": 1100, "height": 620}
COLORS = 128
STEP_MS = 1400
NOTE_MS_PER_LETTER = 45  # as when the page plays
CHROMIUM_OPTIONS = [
    "--disable-gpu",
    "--disable-quic",
    "--disable-background-networking",
    "--disable-lcd-text",  # colored edges of letters would use up the palette
]


class Frame(NamedTuple):
    image: Image.Image
    milliseconds: int


def screenshots(recording: Path, chromium: str) -> list[Frame]:
    """Return a frame for each step. A step with a note lasts long enough to read it."""
    frames = []
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=chromium, args=CHROMIUM_OPTIONS)
        page = browser.new_page(viewport=VIEWPORT, color_scheme="light", reduced_motion="reduce")
        page.goto(recording.as_uri())
        slider = page.locator("#slider")
        for step in range(int(slider.get_attribute("max")) + 1):
            slider.fill(str(step))
            slider.blur()
            png = page.locator("#player").screenshot(animations="disabled")
            letters = sum(map(len, page.locator("#narration .lesson").all_inner_texts()))
            frames.append(Frame(Image.open(BytesIO(png)).convert("RGB"), STEP_MS + letters * NOTE_MS_PER_LETTER))
        browser.close()
    return frames


def write_gif(frames: list[Frame], target: Path) -> None:
    """All frames share one palette, so that the file stores only the pixels that a step changes."""
    width = max(frame.image.width for frame in frames)
    height = max(frame.image.height for frame in frames)
    strip = Image.new("RGB", (width, height * len(frames)), "white")
    for number, frame in enumerate(frames):
        strip.paste(frame.image, (0, number * height))
    strip = strip.quantize(COLORS, Image.Quantize.MAXCOVERAGE, dither=Image.Dither.NONE)
    first, *others = (strip.crop((0, top, width, top + height)) for top in range(0, strip.height, height))
    durations = [frame.milliseconds for frame in frames]
    first.save(target, "GIF", save_all=True, append_images=others, duration=durations, loop=0, optimize=True)


def main() -> None:
    target = Path(sys.argv[1]) if sys.argv[1:] else ROOT / "docs/play.gif"
    chromium = next(filter(None, map(shutil.which, ["chromium", "chromium-browser", "google-chrome"])), None)
    if chromium is None:
        sys.exit("Chromium is missing: run scripts/peers chromium")
    with tempfile.TemporaryDirectory(prefix="chsim-picture-") as folder:
        recording = Path(folder, "recording.html")
        subprocess.run([sys.executable, "-m", "clickhouse_sim", "play", LESSON, "--record", recording], check=True)
        write_gif(screenshots(recording, chromium), target)
    print(target)


if __name__ == "__main__":
    main()
