"""Sphinx configuration for scripts/docs. Pages are plain Markdown, so they also read well on GitHub.

`extend_page` adapts each page for the site, and adds the navigation and the API reference.
`record_lessons` adds the recordings of `chsim play`.
"""

import ast
import re
import subprocess
import sys
from importlib import import_module
from inspect import isclass, isroutine
from pathlib import Path

from sphinx.util.logging import getLogger

from clickhouse_sim import __version__
from clickhouse_sim.simulation.scenarios.lessons import lessons

DOCS = Path(__file__).resolve().parent

project = "clickhouse-sim"
release = __version__
extensions = ["myst_parser", "sphinx.ext.autodoc"]
default_role = "literal"  # docstrings quote names with single backticks
highlight_language = "text"
smartquotes = False  # would turn --option into a dash
toc_object_entries = False  # the navigation of every page would copy them, which takes a quarter of the build

myst_heading_anchors = 6  # GitHub's anchors

autodoc_default_options = {"members": True, "undoc-members": True, "show-inheritance": True}
autodoc_member_order = "bysource"
autodoc_preserve_defaults = True
add_module_names = False
suppress_warnings = ["ref.python"]  # the built-in `type` in an annotation also matches attributes of that name

html_theme = "furo"  # uses system fonts and loads nothing from other hosts
html_title = f"{project} {release}"
html_copy_source = False
html_show_search_summary = False  # a site opened from files cannot fetch them
html_show_copyright = False


def navigation(index):
    """Return one toctree per section of the index, with the pages in the first column of its table."""
    for section in index.split("\n## ")[1:]:
        caption = section.partition("\n")[0]
        pages = re.findall(r"^\| \[(.+?)\]\((.+?)\.md\)", section, re.MULTILINE)
        entries = "".join(f"{title} <{page}>\n" for title, page in pages)
        yield f"\n```{{toctree}}\n:hidden:\n:caption: {caption}\n\n{entries}```\n"


def api_reference(page):
    """Return one section per module in the first column of the page's table."""
    for module in re.findall(r"^\| `([\w.]+)` \|", page, re.MULTILINE):
        yield f"\n## {module}\n\n```{{eval-rst}}\n.. automodule:: {module}\n"
        loaded = import_module(module)
        for name in getattr(loaded, "__all__", ()):
            value = getattr(loaded, name)
            setattr(loaded, name, value)  # autodoc does not see names that load on first use
            if not (isclass(value) or isroutine(value)):  # nor constants and type aliases from submodules
                text = re.sub(r"\b(?:[a-z_]+\.)+(?=[A-Z])", "", repr(value))
                yield f"\n.. py:data:: {name}\n\n   ``{text}``\n"
        yield "```\n"


def without_repository_links(page, folder):
    """Replace each link to a file outside the site with its path. A broken one stays, and fails the build."""

    def replace(link):
        target = (folder / link["path"]).resolve()
        if target.is_relative_to(DOCS) or not target.exists():
            return link[0]
        path = str(target.relative_to(DOCS.parent))
        return link["text"] if path in link["text"] else f"{link['text']} (`{path}`)"

    return re.sub(r"\[(?P<text>[^][]+)\]\((?P<path>\.\./[\w./-]+)\)", replace, page)


def steps_table(diagram):
    """Turn a Mermaid sequence diagram, which GitHub draws, into a table. Drawing it here would need a CDN."""
    names = dict(re.findall(r"participant (\w+) as (.+)", diagram[1]))
    rows = ["| From | To | Step |", "|---|---|---|"]
    for line in map(str.strip, diagram[1].splitlines()):
        if step := re.fullmatch(r"(\w+)--?>>(\w+): (.+)", line):
            sender, receiver, text = step.groups()
            rows.append(f"| {names[sender]} | {names[receiver] if receiver != sender else ''} | {text} |")
        elif branch := re.fullmatch(r"(?:alt|else) (.+)", line):
            rows.append(f"| **{branch[1]}** | | |")
        elif line != "end" and not line.startswith("participant "):
            raise ValueError(f"Unsupported line in a sequence diagram: {line}")
    return "\n".join(rows)


def with_lesson_links(page):
    """Link each lesson's name in the table of lessons to its recording. In HTML, since that is no source file."""
    for lesson in lessons():
        cell = f"| {lesson.number} | `{lesson.name}` |"
        if cell not in page:
            getLogger(__name__).warning("The table of lessons has no row that begins with %s", cell)
        link = f'<a href="../lessons/{lesson.name}.html">`{lesson.name}`</a>'
        page = page.replace(cell, f"| {lesson.number} | {link} |")
    return page


def record_lessons(app):
    """Write lessons/NAME.html. The exit code of chsim play is 0 only if all invariants held."""
    folder = Path(app.outdir, "lessons")
    folder.mkdir(parents=True, exist_ok=True)
    for lesson in lessons():
        command = [sys.executable, "-m", "clickhouse_sim", "play", lesson.name, "--record", f"{lesson.name}.html"]
        done = subprocess.run(command, cwd=folder, capture_output=True, text=True)
        if done.returncode:
            getLogger(__name__).warning("The lesson %s failed: %s", lesson.name, done.stderr)


def extend_page(app, name, source):
    source[0] = re.sub(r"```mermaid\nsequenceDiagram\n(.*?)```", steps_table, source[0], flags=re.DOTALL)
    source[0] = without_repository_links(source[0], (DOCS / name).parent)
    if name == "guides/play":
        source[0] = with_lesson_links(source[0])
    generators = {"index": navigation, "reference/python-api": api_reference}
    if generate := generators.get(name):
        source[0] += "".join(generate(source[0]))


def drop_field_numbers(app, kind, name, value, options, lines):
    lines[:] = [line for line in lines if not line.startswith("Alias for field number")]  # of a NamedTuple


def readable_signature(app, kind, name, value, options, signature, returns):
    """Rewrite private and non-Python defaults. Sphinx prints raw `~module.Type` in a signature it cannot parse."""
    if not signature:
        return None
    signature = re.sub(r"<factory>|<function [\w.]*<lambda>>", "...", signature)
    signature = re.sub(r"<(?:function|class) '?([\w.]+)'?>", r"\1", signature)
    signature = re.sub(
        r"(?<== )_[A-Z_]+\b", lambda private: repr(getattr(import_module(value.__module__), private[0])), signature
    )
    try:
        ast.parse(f"def function{signature}: ...")
    except SyntaxError:
        getLogger(__name__).warning("The signature of %s is not Python: %s", name, signature)
    if private := re.search(r"\b_[A-Z]\w*", f"{signature} {returns}"):
        getLogger(__name__).warning("The signature of %s shows the private name %s", name, private[0])
    return signature, returns


def setup(app):
    app.connect("autodoc-process-signature", readable_signature)
    app.connect("autodoc-process-docstring", drop_field_numbers)
    app.connect("builder-inited", record_lessons)
    app.connect("source-read", extend_page)
