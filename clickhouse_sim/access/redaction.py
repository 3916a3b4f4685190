"""Hide credentials in logs, reports and errors.

Our own messages leave them out. This is for text that others wrote: a library's error, a command line, the output
of a program.
"""

from __future__ import annotations

import os
import re
import shlex
from collections.abc import Sequence
from urllib.parse import quote_plus

HIDDEN = "[HIDDEN]"

_DIGEST_VARIABLE = "CHSIM_ZOOKEEPER_DIGEST"
_SHORTEST_SOUGHT = 8  # a shorter value also occurs in ordinary words, and is hidden only where its name shows it
_NAME = r"(?:password|passwd|secret|secret[-_](?:access[-_])?key)"
_QUOTED = r"""'(?:[^'\\\n]|\\.)*'|"(?:[^"\\\n]|\\.)*\""""
_BARE = r"""[^\s'"]+"""
_VARIABLE = r"\$\{?(?-i:[A-Z]+_[A-Z_]+)\}?"  # as a shell command names a port or a password
# What precedes a credential, and the credential.
_FORMS = [
    re.compile(f"({before})({credential})", re.IGNORECASE)
    for before, credential in (
        (rf"://[^\s:/@]*:(?!(?:@[^\s:/@]+:)?(?:\d+|{_VARIABLE})[/?,;])", r"\S{1,1024}(?=@)"),
        (r"(?<![\w.:/-])[\w.-]+:(?!//|\d+[,;])", r"[^\s/]{1,1024}(?=@(?!sha256:)[\w\[])"),  # user:password@host
        (rf"[?&]\w*{_NAME}=", r"[^\s&]*[^\s&'\"]"),
        (rf"(?<!\?)(?<!&)\b\w*{_NAME}=|--(?:\w+-)*{_NAME} +(?!-)", rf"{_QUOTED}|{_BARE}"),
        (rf"""{_NAME}['"]? *[:= ] *|\bIDENTIFIED(?: +WITH +\w+)? +BY +""", _QUOTED),
        (rf"(?m:^) *\w*{_NAME}: +|(?<!\S)(?:-u|--user) +['\"]?[a-z_][\w.-]*:", _BARE),  # YAML, and curl
        (r"""Authorization['"]?: *['"]?(?:Basic|Bearer) +|X-ClickHouse-Key['"]?: *['"]?""", _BARE),
    )
]
_OPTION = re.compile(rf"[\w.-]*{_NAME}", re.IGNORECASE)

_KNOWN: set[str] = set()


def hide(password: str) -> None:
    """Let `redacted` replace this password from now on, also with escapes. A word or number must stand alone."""
    pattern = "".join(map(_spellings, password))
    if password.isalpha() or password.isdigit():
        pattern = rf"(?:(?<![\w./-])|(?<=\dm)|(?<=\\[nrt])){pattern}(?![\w/-]|\.\w)"  # also after a color code
    if password:
        _KNOWN.add(pattern)


def _spellings(character: str) -> str:
    if character.isascii() and character.isalnum():
        return character
    percent = "".join(f"%(?:25)?{byte:02x}" for byte in os.fsencode(character))
    plain = "[ +]" if character == " " else re.escape(character)
    return rf"(?:(?i:{percent}|\\u{ord(character):04x}|&#?\w{{2,6}};)|\\?{plain})"


def redacted(text: str) -> str:
    """Replace the credentials in the environment, and anything that is written like one, with `HIDDEN`."""
    for name, value in os.environ.items():
        is_credential = name == _DIGEST_VARIABLE or _OPTION.fullmatch(name)
        # Hiding the word `password` would keep the forms below from finding what follows it.
        if is_credential and len(value) >= _SHORTEST_SOUGHT and not re.fullmatch(_NAME, value, re.IGNORECASE):
            text = text.replace(value, HIDDEN).replace(quote_plus(os.fsencode(value)), HIDDEN)
    for form in _FORMS:
        text = form.sub(_hidden, text)
    for pattern in sorted(_KNOWN, key=len, reverse=True):
        text = re.sub(pattern, HIDDEN, text)
    return text


def redacted_command(words: Sequence[str]) -> str:
    """Return a command line for a shell, without credentials."""
    shown: list[str] = []
    for previous, word in zip(("", *words), words, strict=False):
        name, _, value = word.partition("=")
        if not word:
            shown.append(word)
        elif previous.startswith("-") and _OPTION.fullmatch(previous) and not word.startswith("--"):
            shown.append(HIDDEN)
        elif previous in ("-u", "--user") and re.match(r"\D[\w.-]*:.", word):
            shown.append(f"{word.partition(':')[0]}:{HIDDEN}")
        else:
            shown.append(f"{name}={HIDDEN}" if value and _OPTION.fullmatch(name) else redacted(word))
    return shlex.join(shown)


def _hidden(found: re.Match[str]) -> str:
    mark = found[2][0] if re.fullmatch(_QUOTED, found[2]) else ""
    if re.fullmatch(f"{mark}(?:{_VARIABLE})?{mark}", found[2]):
        return found[0]
    return f"{found[1]}{mark}{HIDDEN}{mark}"
