"""Hide credentials in statements, logs, reports and errors.

Our own messages leave them out. This is for text that others wrote: SQL, a library's error, a command line, the
output of a program. Such text quotes statements in part and with escapes, so no parser can read it. The secret
arguments follow ClickHouse's FunctionSecretArgumentsFinder.h, and a test compares them with the SQL engine's.
"""

from __future__ import annotations

import os
import re
import shlex
from collections.abc import Iterable, Iterator, Sequence
from functools import lru_cache
from itertools import islice, pairwise, takewhile
from typing import NamedTuple
from urllib.parse import quote_plus, unquote

HIDDEN = "[HIDDEN]"

_DIGEST_VARIABLE = "CHSIM_ZOOKEEPER_DIGEST"
# A shorter value also occurs in ordinary words, and is hidden only where its place shows it.
_SHORTEST_VARIABLE, _SHORTEST_LITERAL = 8, 4
_SHORTEST_CUT = 6
_MOST_TOKENS = 500  # of a call, which may never be closed

_NAME = r"(?:password|passwd|secret|secret[-_](?:access[-_])?key)"
_SETTING = (
    rf"(?:{_NAME}|credentials?|(?:access|account|private|api)_key|connection_string|jaas_config|auth_header"
    r"|(?:session|auth|access|bearer|nats)_token)"
)
_KEY = re.compile(rf"{_SETTING}|(?<!deduplication_)token$|(?:^|_)uri$", re.IGNORECASE)
_OPTION = re.compile(rf"[\w.-]*{_NAME}", re.IGNORECASE)
_QUOTED = r"""'(?>[^'\\\n]|\\.|'')*+'|"(?:[^"\\\n]|\\.)*\""""
_BARE = r"""[^\s'"]+"""
_VARIABLE = r"\$\{?(?-i:[A-Z]+_[A-Z_]+)\}?"  # as a shell command names a port or a password
_SCHEME = r"(?:jdbc:)?[a-z][\w+.-]{0,30}://"
_URL_USER = r"[^\s:/@]*:"
# A password may contain `@`. It ends at the last one, unless an earlier one is followed by a host and then by a port
# and a path, by a query, or by the next URL of a list.
_PATH = r"/[\w/.%-]*+"
_NEXT_URL = rf"""[,;'"][\w'":=,]{{0,60}}?{_SCHEME}"""
_ADDRESS = rf"@[\w.:\[\]-]{{1,255}}?(?::\d+[/?]|{_PATH}\?\w+=|(?:{_PATH})?{_NEXT_URL})"
_URL_PASSWORD = rf"\S{{1,4096}}?(?={_ADDRESS})|\S{{1,4096}}(?=@)"
_QUERY_VALUE = r"""[^\s&]*[^\s&'",)]"""
# `-u` takes a URL in redis-cli and others, and USER:PASSWORD in curl.
_LOGIN = r"""['"]?[a-z_][\w.-]*:"""
_CURL = r"\bcurl\b(?:(?!&&)[^\n|;]){0,500}?"


def _forms(*pairs: tuple[str, str]) -> list[str]:
    """Each pair is what precedes a credential, and the credential."""
    return [f"(?i)({before})({credential})" for before, credential in pairs]


# The long patterns are kept as text and compiled on first use, since most commands never need them.
_URL_FORMS = _forms(
    # After `-u`, all before the host is a login: also a password without a user, with a space, or like a port.
    (rf"""(?<!\S)-u +['"]{_SCHEME}(?>{_URL_USER})?+(?=[^\s'"]* )""", r"""[^'"\n]{1,4096}(?=@)"""),
    (rf"""(?<!\S)-u +['"]?{_SCHEME}(?![^\s@]*\?\w+=)(?>{_URL_USER})?+""", _URL_PASSWORD),
    (rf"://{_URL_USER}(?!(?:@[^\s:/@]+:)?(?:\d+|{_VARIABLE})[/?,;'])", rf"(?:{_QUOTED})(?=@)|{_URL_PASSWORD}"),
    (r"\b(?:rediss?|valkeys?|nats)://", r"[^\s:/]{1,4096}(?=@[^\s@]*(?!\S))"),  # these take a password alone
)
_FORMS = _URL_FORMS + _forms(
    (r"(?<![\w.:/-])[\w.-]+:(?!//|\d+[,;'])", r"[^\s/]{1,1024}(?=@(?!sha256:)[\w\[])"),  # user:password@host
    (rf"[?&](?:\w*{_NAME}|sig|(?:X-\w+-)?(?:Signature|Credential|Security-Token))=", _QUERY_VALUE),
    (r"AccountKey=|SharedAccessSignature=", r"""[^\s;'"]+"""),
    (rf"(?<!\?)(?<!&)\b\w*{_NAME}=|--(?:\w+-)*{_NAME} +(?!-)", rf"{_QUOTED}|(?!\\'){_BARE}"),
    (rf"""{_NAME}['"]? *[:= ] *|\bIDENTIFIED(?: +WITH +\w+)? +BY +""", _QUOTED),
    (rf"""--(?:\w+-)*{_NAME}['"], +(?!['"]--)""", _QUOTED),  # a command as a list
    (rf"(?m:^) *\w*{_NAME}: +", _BARE),  # YAML
    (rf"""(?<!\S)(?:--user +|-u +(?!['"]?{_SCHEME})){_LOGIN}""", _BARE),
    (rf"{_CURL} -u +{_LOGIN}(?=//)", _BARE),  # a password that begins with two slashes
    (r"""Authorization['"]?: *['"]?(?:Basic|Bearer) +|X-ClickHouse-Key['"]?: *['"]?""", _BARE),
)
# Such a parameter may also select a page, so `without_passwords`, whose results are compared, keeps it.
[_API_KEY] = _forms((r"[?&](?:pass|pwd|auth|api[-_]?key|(?:(?:access|api|auth)[-_]?)?token)=", _QUERY_VALUE))

# A string of SQL: plain, within another string, cut off, or a heredoc. A quote within a word has lost its escape.
_STRING = (
    r"'(?>[^'\\]|\\.|''|'\w)*+'|\\'(?>\\\\\\?.|\\'\\'|\\[^']|[^\\])*+\\'|\\?'[^\s,;)][^\n]*"
    r"|\$(?P<tag>\w*)\$.*?\$(?P=tag)\$"
)
_NEW_WORD = r"(?:(?<![\w.])|(?<=\\[nrt]))"
_SPACE = r"\s|\\[nrt]|/\*.*?\*/|(?:--|#)[ ][^\n]*"
_TOKEN = rf"""(?s)(?P<space>{_SPACE})|{_NEW_WORD}(?P<string>{_STRING})|`(?>[^`\\]|\\.)*+`|"(?>[^"\\]|\\.)*+"|\w+|\S"""
_ASSIGNMENT = rf"""(?is){_SETTING}[`"]?\s*=\s*({_STRING})"""
_CLAUSE = rf"(?is)\b(?:IDENTIFIED(?=\s+(?:WITH|BY)\b)|NAMED\s+COLLECTION\b)(?>{_SPACE}|{_STRING}|[\w,=`{{}}-]|\.\d)*+"
# The position of the secret argument, from 0, where it does not depend on the others.
_POSITIONS = {
    "jdbc": 0,
    "odbc": 0,
    "ytsaurus": 2,
    "arrowflight": 3,
    "bigquery": 3,
    "elasticsearch": 3,
    "mongodb": 4,
    "redis": 4,
    "externaldistributed": 5,
}
_CALL = (
    rf"(?i){_NEW_WORD}(?:(?P<remote>remote(?:Secure)?)|(?P<database>(?:materialized)?(?:mysql|postgresql))"
    r"|(?P<azure>(?:iceberg|deltaLake|paimon)?azure(?:BlobStorage|Queue)?)"
    r"|(?P<s3>s3(?:Queue)?|gcs|cosn|oss|hudi|dataLakeCatalog|(?:iceberg|deltaLake|paimon)(?:S3)?)"
    r"|(?P<cipher>(?:aes_|try|ipcrypt(?:Prefix)?)?(?:en|de)crypt(?:_mysql)?|hmac)|(?P<source>source)"
    rf"|(?P<headers>headers|extra_credentials)|(?P<other>disk|url|{'|'.join(_POSITIONS)}))"
    r"""(?P<cluster>Cluster)?[`"]?\s*\("""
)
_FORMAT = re.compile(
    r"(?i:NOSIGN|auto)|ORC|(?:CSV|TSV|TSKV|TabSeparated|CustomSeparated|JSON|Parquet|Arrow|Avro|Native|RowBinary"
    r"|Values|LineAsString|RawBLOB|Protobuf|MsgPack)[A-Za-z]*"
)
_DATABASE_ENGINE = re.compile(r"\bDATABASE\s[^;(]*ENGINE\W*$", re.IGNORECASE)
_WHOLE_TABLE = re.compile(r"(?!current_?database)[^.(]*[.(]", re.IGNORECASE)  # db.table, or a table function
_HARMLESS_AFTER = ("cluster", "uuid", "partition", "part", "id")
_HARMLESS_CALL = re.compile(r"replicated|(replicated|shared)\w*mergetree|enum(8|16)?|datetime(64)?|distributed")
_HARMLESS_SETTING = re.compile(r"\w+_compression_codec|auto_statistics_types|storage_policy")
_TABLE = re.compile(r"""\b(?:FROM|INTO|JOIN|TABLE|VIEW|EXISTS)\s+(?:TABLE\s+)?([\w.`"]+)""", re.IGNORECASE)

_KNOWN: set[str] = set()
_TABLES: set[str] = set()


class _Secret(NamedTuple):
    start: int
    end: int
    is_certain: bool = True  # otherwise it may as well be a host or a format


def is_secret(name: str) -> bool:
    """Return True if the value of this setting or named argument is a credential."""
    return bool(_KEY.search(name))


def hide(password: str) -> None:
    """Let `redacted` replace this password from now on, also with escapes. A word or number must stand alone."""
    if password:
        _KNOWN.add(password)


def learn(sql: str) -> None:
    """Hide the credentials of SQL or of a script from now on, since an error can quote them without their context.

    A password that is also the name of one of its tables stays visible as that name.
    """
    _TABLES.update(name for table in _TABLE.findall(sql) for name in re.findall(r"\w+", table))
    values = {_value(sql[each.start : each.end]) for each in _secrets(sql) if each.is_certain}
    values.update(_url_passwords(sql))
    if values:
        _KNOWN.update(sought(values, without_passwords(sql)))


def learn_command(words: Sequence[str]) -> None:
    """Hide the credentials of a command line from now on, since the program can print them without their options."""
    values: set[str] = set()
    for word, shown in zip(words, shlex.split(command := redacted_command(words)), strict=True):
        values.update(_url_passwords(word))
        before, hidden, after = shown.partition(HIDDEN)
        if hidden and word.startswith(before) and word.endswith(after):
            values.add(word.removeprefix(before).removesuffix(after))
    _KNOWN.update(sought(values, command))


def _url_passwords(text: str) -> Iterator[str]:
    """Yield the password of each URL as it is written, and as a client decodes it."""
    if "://" not in text:
        return
    for form in _URL_FORMS:
        for found in re.finditer(form, text):
            if _hidden(found) != found[0]:  # otherwise it is a variable, or already hidden
                password = found[2].strip("'\"")
                yield password
                yield unquote(password)


def sought(values: Iterable[str], shown: str) -> set[str]:
    """Return the values that differ from ordinary words, such as those of the statement as it is shown."""
    return {value for value in values if len(value) >= _SHORTEST_LITERAL} - {"default", *re.findall(r"\w+", shown)}


def redacted(text: str, passwords: Iterable[str] = ()) -> str:
    """Replace known credentials, those in the environment, and anything that is written like one, with `HIDDEN`."""
    for name in filter(_holds_credential, os.environ):
        if (value := os.environ.get(name, "")) in _TABLES:
            continue
        # Hiding the word `password` would keep the forms from finding what follows it.
        if len(value) >= _SHORTEST_VARIABLE and not re.fullmatch(_NAME, value, re.IGNORECASE):
            if value.isalpha():  # such as `clickhouse`, which is also part of paths
                text = re.sub(_pattern(value), HIDDEN, text)
            else:
                text = text.replace(value, HIDDEN).replace(quote_plus(os.fsencode(value)), HIDDEN)
    text = re.sub(_API_KEY, _hidden, without_passwords(text))
    for password in sorted(_KNOWN.union(passwords), key=len, reverse=True):
        text = re.sub(_pattern(password), HIDDEN, text)
    return text


@lru_cache(maxsize=1024)
def _holds_credential(variable: str) -> bool:
    return variable == _DIGEST_VARIABLE or bool(_OPTION.fullmatch(variable))


def redacted_command(words: Sequence[str]) -> str:
    """Return a command line for a shell, without credentials."""
    shown: list[str] = []
    is_curl = any(os.path.basename(word) == "curl" for word in words)
    for previous, word in pairwise(("", *words)):
        name, _, value = word.partition("=")
        is_password = _OPTION.fullmatch(previous) or (word in _KNOWN and previous in ("-p", "--pass", "--pwd"))
        if not word:
            shown.append(word)
        elif previous.startswith("-") and is_password and not word.startswith("--"):
            shown.append(HIDDEN)
        elif previous == "-u" and not is_curl and re.fullmatch(rf"{_SCHEME}\S*", word, re.IGNORECASE):
            shown.append(redacted(f"-u {word}").removeprefix("-u "))
        elif previous in ("-u", "--user") and re.match(r"\D[\w.-]*:.", word):
            shown.append(f"{word.partition(':')[0]}:{HIDDEN}")
        else:
            shown.append(f"{name}={HIDDEN}" if value and _OPTION.fullmatch(name) else redacted(word))
    return shlex.join(shown)


def without_passwords(text: str) -> str:
    """Replace what its place shows to be a credential. The result depends on the text alone."""
    text = _replaced(text, _secrets(text))
    for form in _FORMS:
        text = re.sub(form, _hidden, text)
    return text


def without_strings(sql: str, found: set[str] | None = None) -> str:
    """Replace the credentials and every string that is not known to be harmless, and add them to `found`.

    This is for the statements of real servers, which have more engines than `without_passwords` knows.
    """
    secrets, calls, previous, setting = list(_secrets(sql)), [""], "", ""
    for token in _tokens(sql):
        if token[0] == "(":
            calls.append(previous)
        elif token[0] == ")" and len(calls) > 1:
            calls.pop()
        elif token["string"]:
            is_harmless = _HARMLESS_CALL.fullmatch(calls[-1]) or _HARMLESS_SETTING.fullmatch(setting)
            if not (is_harmless or previous in _HARMLESS_AFTER):
                secrets.append(_Secret(*token.span()))
        setting = previous if token[0] == "=" else ""
        previous = token[0].lower()
    if found is not None:
        found.update(_value(sql[each.start : each.end]) for each in secrets)
    return _replaced(sql, secrets)


def _tokens(text: str, start: int = 0) -> Iterator[re.Match[str]]:
    return (token for token in re.compile(_TOKEN).finditer(text, start) if not token["space"])


def _secrets(text: str) -> Iterator[_Secret]:
    """Each search starts at its own keyword, so that a stray quote before it does no harm."""
    for assignment in re.finditer(_ASSIGNMENT, text):
        yield _Secret(*assignment.span(1))
    for clause in re.finditer(_CLAUSE, text):
        before = ""
        for previous, token in pairwise(_tokens(text, clause.start())):
            if token.start() >= clause.end():
                break
            if token["string"] or (previous[0] == "=" and is_secret(before)):
                yield _Secret(*token.span(), is_certain=previous[0].upper() == "BY")
            before = previous[0]
    for call in re.finditer(_CALL, text):
        yield from _secret_arguments(call)


def _secret_arguments(call: re.Match[str]) -> Iterator[_Secret]:
    arguments: list[list[re.Match[str]]] = [[]]
    depth, previous = 0, ""
    for token in islice(_tokens(call.string, call.end()), _MOST_TOKENS):
        depth += (token[0] == "(") - (token[0] == ")")
        if depth < 0 or token[0] == ";":
            break
        if token[0] == "," and not depth:
            arguments.append([])
        else:
            arguments[-1].append(token)
        if call["source"] and token[0] not in "(),=" and (is_secret(previous) or previous.lower() == "value"):
            yield _Secret(*token.span(), is_certain=is_secret(previous))  # VALUE is that of an HTTP header
        previous = "" if token["string"] else token[0]
    positional = []
    for tokens in filter(None, arguments):
        if len(tokens) < 3 or tokens[1][0] != "=":
            positional.append(_Secret(tokens[0].start(), tokens[-1].end()))
        elif call["headers"] or is_secret(tokens[0][0]):
            yield _Secret(tokens[2].start(), tokens[-1].end(), is_certain=not call["headers"])
    texts = [call.string[each.start : each.end] for each in positional]
    for at in _secret_positions(call, texts):
        # A name is a column for a cipher, and a string for an engine.
        if at < len(texts) and (not call["cipher"] or re.search("['${]", texts[at])):
            yield positional[at]._replace(is_certain=at > 1)


def _secret_positions(call: re.Match[str], arguments: list[str]) -> Sequence[int]:
    first = 1 if call["cluster"] else 0
    if call["azure"] and len(arguments) == first + 2:  # a URL and a signature
        return [first + 1]
    if call["s3"] or call["azure"]:  # an account, its key and a session token, unless the format comes first
        account = first + (1 if call["s3"] else 3)
        given = takewhile(lambda text: not _FORMAT.fullmatch(_value(text)), arguments[account : account + 3])
        return range(account + 1, account + len(list(given)))
    if call["remote"] or call["database"]:  # the host, the database, the table, the user and the password
        is_database = _DATABASE_ENGINE.search(call.string, max(0, call.start() - 500), call.start())
        has_both_names = call["remote"] and arguments[1:] and _WHOLE_TABLE.match(arguments[1])
        return [3 if is_database or has_both_names or (call["database"] and len(arguments) == 4) else 4]
    if call["cipher"]:
        return range(1, len(arguments))
    if call["other"] == "Redis":  # the engine, which has fewer arguments than the function
        return [2]
    name = (call["other"] or "").lower()
    return [_POSITIONS[name]] if name in _POSITIONS else []


def _value(literal: str) -> str:
    """Return the text of a string, also of one within another string."""
    for _ in range(2 if literal.startswith("\\") else 1):
        literal = re.sub(r"\\(.)", r"\1", literal)
    return re.sub(r"""^(?:['"`]|\$\w*\$)|(?:['"`]|\$\w*\$)$""", "", literal).replace("''", "'")


def _replaced(text: str, secrets: Iterable[_Secret]) -> str:
    pieces, position = [], 0
    for start, end, _ in sorted(secrets):
        if start < position:
            position = max(position, end)
        elif not re.fullmatch(f"(?:{_VARIABLE})?", _value(text[start:end])):
            mark = "\\'" if text[start] == "\\" else "'"
            pieces += [text[position:start], mark, HIDDEN, mark]
            position = end
    return "".join(pieces) + text[position:]


def _hidden(found: re.Match[str]) -> str:
    mark = found[2][0] if re.fullmatch(_QUOTED, found[2]) else ""
    if re.fullmatch(f"{mark}(?:{_VARIABLE})?{mark}", found[2]):
        return found[0]
    return f"{found[1]}{mark}{HIDDEN}{mark}"


def _pattern(password: str) -> str:
    pattern = "".join(map(_spellings, password))
    if password in _TABLES:
        return rf"(?:(?<=(?<!\S)-p)|(?<=(?<!\S)-p )){pattern}\b"
    if password.isalpha() or password.isdigit():  # also after a color code or an escape
        pattern = rf"(?:(?<![\w./-])|(?<=\dm)|(?<=\\[nrt])|(?<=%27)){pattern}(?![\w/-]|\.\w|://)"
    # An error quotes only so many characters of a statement.
    cuts = (re.escape(password[:end]) for end in range(min(len(password) - 1, 200), _SHORTEST_CUT - 1, -1))
    return "|".join([pattern, *(rf"(?<='){cut}(?![\w'])" for cut in cuts)])


def _spellings(character: str) -> str:
    if character.isascii() and character.isalnum():
        return character
    percent = "".join(f"%(?:25)?{byte:02x}" for byte in os.fsencode(character))
    plain = "[ +]" if character == " " else re.escape(character)
    spellings = rf"(?:(?i:{percent}|\\u{ord(character):04x}|&#?\w{{2,6}};)|(?:\\|%5C){{0,3}}{plain})"
    return spellings + "{1,2}" if character == "'" else spellings
