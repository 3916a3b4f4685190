"""Renders a recording as one HTML file, which needs no server and no network."""

from __future__ import annotations

import json
import re
from base64 import b64encode
from collections.abc import Sequence
from hashlib import sha256
from importlib.resources import files

from clickhouse_sim.simulation.harness.recording import Recording
from clickhouse_sim.simulation.reports.story.document import HELD, Document, story_document

File = tuple[str, str]  # a package and a name

_WEB, _STORY = "clickhouse_sim.web", "clickhouse_sim.simulation.reports.story"
_STYLES = ((_WEB, "theme.css"), (_STORY, "story.css"))
_SCRIPTS = (
    (_WEB, "dom.js"),
    (_WEB, "drawing.js"),
    *((_STORY, f"{name}.js") for name in ("picture", "timeline", "player")),
)
_POLICY = "default-src 'none'; connect-src 'self'; img-src data:"
_MODULE_SYNTAX = re.compile(r"^import .*\n|^export ", re.MULTILINE)


def story_page(
    title: str,
    ending: str,
    failure: str,
    replay: str,
    recording: Recording,
    success: str = HELD,
) -> str:
    """Return the page. `success` is shown if there is no `failure`, and `replay` is a command."""
    return document_page(story_document(title, ending, failure, replay, recording, success))


def document_page(document: Document, more_files: Sequence[File] = ()) -> str:
    """Return the page of a `story_document`, with additional scripts, styles and markup.

    The scripts are modules, which are joined into one, so their top-level names must differ.
    """

    def joined(suffix: str, own: Sequence[File]) -> str:
        return "".join(_text(file) for file in (*own, *more_files) if file[1].endswith(suffix))

    script, style = _MODULE_SYNTAX.sub("", joined(".js", _SCRIPTS)), joined(".css", _STYLES)
    values = {
        "policy": f"{_POLICY}; script-src {_hash(script)}; style-src {_hash(style)}",
        "style": style,
        "markup": joined(".html", ()),
        "script": script,
        "data": json.dumps(document, separators=(",", ":")).replace("<", "\\u003c"),
    }
    return re.sub(r"\{\{(\w+)}}", lambda found: values[found[1]], _text((_STORY, "story.html")))


def _text(file: File) -> str:
    return files(file[0]).joinpath(file[1]).read_text("utf-8")


def _hash(inline: str) -> str:
    return f"'sha256-{b64encode(sha256(inline.encode()).digest()).decode()}'"
