"""Read ClickHouse's XML and YAML configuration files as one element tree (ConfigProcessor.cpp, YAMLParser.cpp)."""

from __future__ import annotations

import os
from collections.abc import Iterator, Sequence
from copy import deepcopy
from itertools import count
from pathlib import Path
from xml.etree.ElementTree import Element, ParseError, SubElement, fromstring

import yaml

from replica.api.errors import BadArguments

MISSING = "chsim:missing"
"""The attribute with the reason why an element has no value here. It matters only if the element is needed."""

SUFFIXES = (".xml", ".conf", ".yaml", ".yml")
_YAML = SUFFIXES[2:]
_ROOTS = ("clickhouse", "yandex")
_DIRECTIVES = ("replace", "remove", "incl", "from_env", "from_zk", "optional", "hide_in_preprocessed")
_MAX_BYTES = 2**24
_MAX_YAML_NODES = 200_000  # aliases can multiply a small file


def configuration_files(paths: Sequence[Path]) -> list[Path]:
    """Return each file followed by those in its `.d` and `conf.d` directories.

    A directory stands for the files in it and in its `config.d`, `conf.d` and `users.d`.
    """
    found: list[Path] = []
    for path in paths:
        if not os.path.isdir(path):
            found += [path, *files_in(path.parent / f"{path.stem}.d", path.parent / "conf.d")]
        elif inside := [*files_in(path), *files_in(path / "config.d", path / "conf.d"), *files_in(path / "users.d")]:
            found += inside
        else:
            raise BadArguments(f"{path} has no .xml or .yaml file: name the file that has remote_servers")
    return list({os.path.realpath(each): each for each in found}.values())


def files_in(*folders: Path) -> list[Path]:
    """Return the configuration files in these folders, in the order of merging. ClickHouse skips a broken link."""
    inside = (path for folder in folders if os.path.isdir(folder) for path in folder.glob("[!.]*"))
    return sorted(path for path in inside if path.suffix.lower() in SUFFIXES and os.path.isfile(path))


def read_tree(path: Path) -> Element:
    """Return the root element of a file. Raises BadArguments."""
    try:
        with path.open("rb") as file:
            data = file.read(_MAX_BYTES + 1)
        if len(data) > _MAX_BYTES:
            raise ValueError(f"it is larger than {_MAX_BYTES // 2**20} MiB")
        is_xml = path.suffix.lower() not in _YAML and (path.suffix.lower() == ".xml" or b"<" in data.lstrip()[:4])
        root = fromstring(data.lstrip()) if is_xml else _from_yaml(data)
    except OSError as problem:
        raise BadArguments(f"Cannot read {path}: {problem.strerror}. Check the path") from None
    except (ParseError, yaml.YAMLError, ValueError, LookupError, RecursionError) as problem:
        reason = " ".join(str(problem).split())
        raise BadArguments(f"Cannot parse {path} as a ClickHouse configuration file: {reason}") from None
    return root


def _from_yaml(data: bytes) -> Element:
    top = Element("clickhouse")
    # Composing keeps scalars as text, so that the macro 01 does not become 1.
    if (node := yaml.compose(data, yaml.SafeLoader)) is not None:
        if not isinstance(node, yaml.MappingNode):
            raise ValueError("it must be a mapping with keys such as remote_servers")
        _fill(top, top, node, count())
    return top[0] if len(top) == 1 and top[0].tag in _ROOTS else top


def _fill(parent: Element, element: Element, node: yaml.Node, seen: Iterator[int]) -> None:
    """A sequence repeats its element."""
    if next(seen) > _MAX_YAML_NODES:
        raise ValueError("it has too many values")
    if isinstance(node, yaml.ScalarNode):
        element.text = node.value
    elif isinstance(node, yaml.SequenceNode):
        for index, item in enumerate(node.value):
            _fill(parent, SubElement(parent, element.tag) if index else element, item, seen)
    else:
        for key, value in node.value:
            if key.value == "#text":
                _fill(parent, element, value, seen)
            elif str(key.value).startswith("@") and isinstance(value, yaml.ScalarNode):
                element.set(key.value[1:], value.value)
            else:
                _fill(element, SubElement(element, str(key.value)), value, seen)


def merge(target: Element, addition: Element) -> None:
    """Merge a later file's element into an earlier one's. The nth child of a name meets the nth of that name."""
    unmatched = list(target)
    for child in addition:
        match = next((each for each in unmatched if _identity(each) == _identity(child)), None)
        if match is None:
            target.extend([] if "remove" in child.attrib else [child])
            continue
        unmatched.remove(match)
        if "remove" in child.attrib:
            target.remove(match)
        elif "replace" in child.attrib:
            target[list(target).index(match)] = child
        else:
            match.attrib = child.attrib if len(child) == 0 else match.attrib | child.attrib
            match.text = child.text
            merge(match, child)


def _identity(element: Element) -> tuple[str, dict[str, str]]:
    return element.tag, {key: value for key, value in element.attrib.items() if key not in _DIRECTIVES}


def substitute(element: Element, includes: Element) -> None:
    """Apply `incl` and `from_env` in place. An element whose value is not available gets the attribute `MISSING`."""
    if "from_zk" in element.attrib:
        element.set(MISSING, f"from_zk in <{element.tag}> is not supported: write its value into the file")
    if variable := element.get("from_env"):
        element.text = os.environ.get(variable, (element.text or "").strip())
        if not element.text and variable not in os.environ:
            element.set(MISSING, f"<{element.tag}> comes from the environment variable {variable}: set it")
        elif element.text.lstrip().startswith("<"):
            try:
                element[:], element.text = list(fromstring(f"<value>{element.text}</value>")), None
            except ParseError:
                element.set(MISSING, f"The environment variable {variable} is not valid XML: correct it")
    included = next((deepcopy(source) for source in includes if source.tag == element.get("incl")), None)
    for child in list(element):
        substitute(child, includes)
    if included is not None:
        substitute(included, Element(""))
        element[:] = [*([] if "replace" in element.attrib else element), *included]
        element.text = included.text
        element.attrib |= {key: value for key, value in included.items() if key == MISSING}
    for child in element.findall("include"):
        if MISSING in child.attrib:
            element.set(MISSING, child.attrib[MISSING])
    element[:] = [each for child in element for each in (child if child.tag == "include" else [child])]


def children_of(element: Element | None) -> list[Element]:
    """Return the children of an element that is needed. Raises BadArguments if its content is not available."""
    if element is not None and MISSING in element.attrib:
        raise BadArguments(element.attrib[MISSING])
    return [] if element is None else list(element)


def text_of(element: Element) -> str:
    """Return the value of a setting. Raises as `children_of`, and if the element has children."""
    if children_of(element):
        raise BadArguments(f"<{element.tag}> must hold a value, not <{element[0].tag}>: correct it")
    return (element.text or "").strip()


def text_at(element: Element, path: str, default: str = "") -> str:
    """Return the value at a path of tags, or the default if it is absent or empty. Raises as `text_of`."""
    for tag in path.split("/"):
        if (child := next((candidate for candidate in children_of(element) if candidate.tag == tag), None)) is None:
            return default
        element = child
    return text_of(element) or default
