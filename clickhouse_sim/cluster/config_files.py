"""Read ClickHouse's XML and YAML configuration files as one element tree (ConfigProcessor.cpp, YAMLParser.cpp)."""

from __future__ import annotations

import os
from collections.abc import Iterator, Sequence
from itertools import count
from pathlib import Path
from xml.etree.ElementTree import Element, ParseError, SubElement, fromstring

import yaml

from replica.api.errors import BadArguments

_YAML = (".yaml", ".yml")
_SUFFIXES = (".xml", ".conf", *_YAML)
_ROOTS = ("clickhouse", "yandex")
_DIRECTIVES = ("replace", "remove", "incl", "from_env", "from_zk", "optional", "hide_in_preprocessed")
_MAX_BYTES = 2**24
_MAX_YAML_NODES = 200_000  # aliases can multiply a small file


def configuration_files(paths: Sequence[Path]) -> list[Path]:
    """Return each file followed by those in its `.d` and `conf.d` directories, or the files of a directory."""
    found: list[Path] = []
    for path in paths:
        is_folder = os.path.isdir(path)
        folders = [path] if is_folder else [path.parent / f"{path.stem}.d", path.parent / "conf.d"]
        inside = sorted(
            each
            for folder in folders
            for each in (folder.glob("[!.]*") if os.path.isdir(folder) else ())
            if each.suffix in _SUFFIXES
        )
        if is_folder and not inside:
            raise BadArguments(f"{path} has no .xml or .yaml file: name the file that has remote_servers")
        found += inside if is_folder else [path, *inside]
    return list({os.path.realpath(each): each for each in found}.values())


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
    if root.tag not in _ROOTS:
        raise BadArguments(f"The root element of {path} is <{root.tag}>: put the configuration inside <clickhouse>")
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
    """Apply `incl` and `from_env` in place. Raises BadArguments for a value that is not available."""
    if "from_zk" in element.attrib:
        raise BadArguments(f"from_zk in <{element.tag}> is not supported: write its value into the file")
    if variable := element.get("from_env"):
        element.text = os.environ.get(variable, (element.text or "").strip())
        if not element.text:
            raise BadArguments(f"<{element.tag}> comes from the environment variable {variable}: set it")
    included = next((each for each in includes if each.tag == element.get("incl")), None)
    for child in list(element):
        substitute(child, includes)
    if included is not None:
        substitute(included, Element(""))
        element[:] = [*([] if "replace" in element.attrib else element), *included]
        element.text = included.text
    element[:] = [each for child in element for each in (child if child.tag == "include" else [child])]
