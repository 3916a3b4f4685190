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
from typing import IO, NamedTuple
from urllib.parse import quote, unquote

from clickhouse_sim.access.secret_names import PASSWORD, QUOTED, is_secret_name, secret_places
from clickhouse_sim.access.seen_secrets import SHORTEST_CUT, SeenSecrets

HIDDEN = "[HIDDEN]"

_DIGEST_VARIABLE = "CHSIM_ZOOKEEPER_DIGEST"
# A shorter value also occurs in ordinary words, and is hidden only where its place shows it.
_SHORTEST_VARIABLE, _SHORTEST_LITERAL = 8, 4
_LONGEST_WORD = 11  # a longer run of letters, or a longer beginning of a secret, does not occur by chance
_LONGEST_PROSE_WORD = 15  # as in `token: unauthenticated`
_MOST_TOKENS = 500  # of a call, which may never be closed

_SETTING = (
    rf"(?:{PASSWORD}|credentials?|(?:access|account|private|api)_key|connection_string|jaas_config|auth_header"
    r"|(?:session|auth|access|bearer|nats)_token)"
)
_KEY = re.compile(rf"{_SETTING}|(?<!deduplication_)token$|(?:^|_)uri$", re.IGNORECASE)
_OPTION = re.compile(rf"[\w.-]*{PASSWORD}", re.IGNORECASE)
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
    (rf"://{_URL_USER}(?!(?:@[^\s:/@]+:)?(?:\d+|{_VARIABLE})[/?,;'])", rf"(?:{QUOTED})(?=@)|{_URL_PASSWORD}"),
    (r"\b(?:rediss?|valkeys?|nats)://", r"[^\s:/]{1,4096}(?=@[^\s@]*(?!\S))"),  # these take a password alone
)
_FORMS = _URL_FORMS + _forms(
    (r"(?<![\w.:/-])[\w.-]+:(?!//|\d+[,;'])", r"[^\s/]{1,1024}(?=@(?!sha256:)[\w\[])"),  # user:password@host
    (rf"[?&](?:\w*{PASSWORD}|sig|(?:X-\w+-)?(?:Signature|Credential|Security-Token))=", _QUERY_VALUE),
    (r"AccountKey=|SharedAccessSignature=", r"""[^\s;'"]+"""),
    (rf"(?<!\?)(?<!&)\b\w*{PASSWORD}=|--(?:\w+-)*{PASSWORD} +(?!-)", rf"{QUOTED}|(?!\\'){_BARE}"),
    (rf"""{PASSWORD}['"]? *[:= ] *|\bIDENTIFIED(?: +WITH +\w+)? +BY +""", QUOTED),
    (rf"""--(?:\w+-)*{PASSWORD}['"], +(?!['"]--)""", QUOTED),  # a command as a list
    (rf"(?m:^) *\w*{PASSWORD}: +", _BARE),  # YAML
    (rf"""(?<!\S)(?:--user +|-u +(?!['"]?{_SCHEME})){_LOGIN}""", _BARE),
    (rf"{_CURL} -u +{_LOGIN}(?=//)", _BARE),  # a password that begins with two slashes
    (r"""Authorization['"]?: *['"]?(?:Basic|Bearer) +|X-ClickHouse-Key['"]?: *['"]?""", _BARE),
)
_PLACEHOLDER = re.compile(r"\$(?:[A-Z_][A-Z0-9_]*$|[a-z_]+$|[{(])|\{[\w.]*[}\[]")  # of a shell or an f-string
_MAY_HAVE_SECRET = re.compile(r"pass|pwd|secret|token|key|credential|auth|/|-u", re.IGNORECASE)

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
_COLUMN_LIST = r"""(?i)\b(?:TABLE|INTO|EXISTS)\s+[\w.`"]+(?:\s+ON\s+CLUSTER\s+\S+)?\s*\("""

_MARKED_LINE = re.compile(r"pass|pwd|secret|token|key|credential|auth|bearer|identified|hook|sig|://|@|-u|\(.*', *'")
_SCANNED_BYTES = 2**22  # at each end of a program's output
_MARKED_CHARACTERS = 2**20
_PLAIN_TOKEN = re.compile(r"(?i)(?<![\w-])-*token\W*$")
# What stands in the place of a secret that is missing, masked or left at its default.
_NO_SECRET = re.compile(
    r"(?i)\W*(?:(.)\1*|default|none|null|undefined|required|optional|disabled|redacted|filtered|hidden|masked"
    r"|password|localhost|clickhouse|postgres)?\W*"
)

SEEN = SeenSecrets()
_KNOWN: set[str] = set()  # passwords
_KEYS: set[str] = set()  # the values of other secret names, which stay visible if they consist of `_NAMES`
_TABLES: set[str] = set()
_NAMES: set[str] = set()  # of tables and columns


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


def keep_visible(names: Iterable[str]) -> None:
    """Take the names of tables and columns, which a variable such as UNIQUE_KEY may have as its value."""
    _NAMES.update(word for name in names for word in re.findall(r"\w+", name))


def learn(sql: str) -> None:
    """Hide the credentials of SQL or of a script from now on, since an error can quote them without their context.

    A password that is also the name of one of its tables stays visible as that name.
    """
    tables = [name for table in _TABLE.findall(sql) for name in re.findall(r"\w+", table)]
    _TABLES.update(tables)
    keep_visible([*tables, *_columns(sql)])
    values = {_value(sql[each.start : each.end]) for each in _secrets(sql) if each.is_certain}
    if _MAY_HAVE_SECRET.search(sql):
        values.update(_passwords(sql))
        places = secret_places(sql, is_command=True)
        _learn_keys(sql[place.start : place.end] for place in places if not place.is_field)
    if values:
        _KNOWN.update(sought(values, without_passwords(sql)))


def learn_command(words: Sequence[str]) -> None:
    """Hide the credentials of a command line from now on, since the program can print them without their options."""
    passwords: set[str] = set()
    for previous, word in pairwise(("", *words)):
        passwords.update(_passwords(word))
        _learn_keys(word[place.start : place.end] for place in secret_places(word, is_command=True))
        name, value = _named_value(previous, word)
        if _OPTION.fullmatch(name):
            passwords.add(value)
        elif is_secret_name(name):
            _learn_keys([value])
        elif name in ("-u", "--user"):
            passwords.update(_passwords(f"{name} {value}"))
            _learn_keys(_values_at_places(f"{name} {value}"))
    _KNOWN.update(sought(passwords, redacted_command(words)))


def note(text: str) -> None:
    """Add to `SEEN` what the text marks as secret. Unlike `learn`, this takes prose, such as `token: expired`."""
    values = {_value(text[each.start : each.end]) for each in _secrets(text) if each.is_certain}
    for form in _FORMS:
        for found in re.finditer(form, text):
            is_prose = found[1].endswith(" ") and _is_word(found[2].rstrip(".,;:!?)"))
            if _hidden(found) != found[0] and not is_prose:
                values.update(_readings(found[2]))
    for start, end, _ in secret_places(text):
        value = text[start:end]
        is_public = value in SEEN.deduplication_tokens and _PLAIN_TOKEN.search(text, max(0, start - 20), start)
        if not (is_public or _is_word(value.rstrip(".,;:!?"))):
            values.update(_readings(value))
    SEEN.add(value for value in values if _is_distinctive(value) and not _NO_SECRET.fullmatch(value))


def note_output(output: IO[bytes]) -> None:
    """Take a file with a command's output. A report quotes only its end, where a secret may lack its name."""
    size = output.seek(0, os.SEEK_END)
    lines: list[str] = []
    for start in sorted({0, max(0, size - _SCANNED_BYTES)}):
        output.seek(start)
        lines += output.read(_SCANNED_BYTES).decode(errors="replace").splitlines()
    marked = "\n".join(line for line in dict.fromkeys(lines) if _MARKED_LINE.search(line.lower()))
    if marked:
        note(marked[:_MARKED_CHARACTERS])


def _is_word(value: str) -> bool:
    is_spelled_so = value.islower() or value.istitle() or value.isupper()
    return value.isalpha() and is_spelled_so and len(value) <= _LONGEST_PROSE_WORD


def _readings(written: str) -> set[str]:
    """Return what a value may be without its quotes and escapes, and without the punctuation that follows it."""
    if re.fullmatch(QUOTED, written):
        return {written[1:-1], _value(written)}
    bare = {each.rstrip(".,;:)]}") for each in (written, re.split(r"[,;&]\w+=", written)[0])}
    return bare | set(map(unquote, bare)) | set(map(_value, bare))


def _named_value(previous: str, word: str) -> tuple[str, str]:
    """Return the option or variable to which a word of a command gives a value, and that value."""
    name, _, value = word.partition("=")
    is_argument = previous.startswith("-") and "=" not in previous and not word.startswith("--")
    if is_argument and (is_secret_name(previous) or previous in ("-u", "--user")):
        return previous, word
    return (name, value) if re.fullmatch(r"[\w.-]+", name) else ("", "")


def _columns(sql: str) -> Iterator[str]:
    """Yield the first word of each entry in the column lists of CREATE TABLE and INSERT."""
    for opening in re.finditer(_COLUMN_LIST, sql):
        depth, previous = 1, ","
        for token in _tokens(sql, opening.end()):
            depth += (token[0] == "(") - (token[0] == ")")
            if not depth:
                break
            if depth == 1 and previous == "," and not token["string"]:
                yield token[0]
            previous = token[0]


def _learn_keys(values: Iterable[str]) -> None:
    _KEYS.update(spelling for value in values for spelling in (value, unquote(value)) if _is_distinctive(spelling))


def _is_distinctive(value: str) -> bool:
    """Return True if a value is too long to be mistaken for an ordinary word or number."""
    return len(value) >= (_SHORTEST_VARIABLE if value.isalpha() or value.isdigit() else _SHORTEST_LITERAL)


def _is_key(value: str) -> bool:
    """Return False for a short value, a placeholder such as `$TOKEN`, and names such as `toDate(at), id`."""
    if len(value) < _SHORTEST_LITERAL or HIDDEN in value or _PLACEHOLDER.match(value):
        return False
    if re.fullmatch(PASSWORD, value, re.IGNORECASE):  # the forms need that word to find what follows it
        return False
    names = set(re.findall(r"\w++(?!\()", value)) - {"default"}
    return not (names and names <= _NAMES)


def _values_at_places(text: str) -> list[str]:
    return [text[place.start : place.end] for place in secret_places(text)]


def _passwords(text: str) -> Iterator[str]:
    """Yield each password that its place shows, as it is written, and as a client decodes it."""
    for form in _FORMS:
        for found in re.finditer(form, text):
            if _hidden(found) != found[0]:  # otherwise it is a variable, or already hidden
                password = found[2].strip("'\"")
                yield password
                yield unquote(password)


def sought(values: Iterable[str], shown: str) -> set[str]:
    """Return the values that differ from ordinary words, such as those of the statement as it is shown."""
    return {value for value in values if len(value) >= _SHORTEST_LITERAL} - {"default", *re.findall(r"\w+", shown)}


def redacted(text: str, passwords: Iterable[str] = ()) -> str:
    """Replace known credentials, those in the environment, and anything that is written like one, with `HIDDEN`.

    While `SEEN` is collecting, what is written like one also becomes known.
    """
    original, text = text, _without_keys(without_passwords(_without_values(text, _keys())))
    if SEEN.is_collecting and HIDDEN in text:
        note(original)
    for password in sorted(_KNOWN.union(passwords), key=len, reverse=True):
        text = re.sub(_pattern(password), HIDDEN, text)
    return without_known(text) if _KNOWN or SEEN.is_collecting else text


def without_known(text: str) -> str:
    """Replace only the known secrets that no ordinary word or number equals. This is safe for our own sentences."""
    seen = filter(_is_key, SEEN.possibly_in(text))
    return _without_values(text, _keys().union(seen, filter(_is_distinctive, _KNOWN - _TABLES)))


def _keys() -> set[str]:
    """Return the secrets of the environment, and those of commands that are not passwords."""
    values = _KEYS.union(*(_in_variable(name, value) for name, value in os.environ.items()))
    return set(filter(_is_key, values))


@lru_cache(maxsize=1024)
def _in_variable(name: str, value: str) -> frozenset[str]:
    """Return the secrets in a variable of the environment: its value and each line of it, or parts of its URL."""
    found: set[str] = set()
    if name == _DIGEST_VARIABLE or is_secret_name(name):
        found = {value, *map(str.strip, value.splitlines())}
    if "://" in value:
        found |= sought([*_passwords(value), *_values_at_places(value)], _without_keys(without_passwords(value)))
    return frozenset(secret for secret in found if len(secret) >= _SHORTEST_VARIABLE)


def _without_keys(text: str, *, is_command: bool = False) -> str:
    """Replace the keys and tokens that their place shows. `without_passwords` keeps them: they may select data."""
    pieces, position = [], 0
    for start, end, _ in sorted(secret_places(text, is_command=is_command)):
        if start >= position and _is_key(text[start:end]):
            pieces += [text[position:start], HIDDEN]
            position = end
    return "".join(pieces) + text[position:]


def _without_values(text: str, values: Iterable[str]) -> str:
    """Replace each value, also with escapes, and where only its beginning or its end is left."""
    values = sorted(values, key=len, reverse=True)
    for value in values:
        if max(re.findall(r"[A-Za-z0-9]+", value), key=len, default="") in text:  # saves compiling the pattern
            text = re.sub(_whole(value), HIDDEN, text)
    for value in values:
        for spelling in {value, quote(os.fsencode(value), safe="")}:
            text = _without_beginnings(text, spelling, HIDDEN)
            text = _without_beginnings(text[::-1], spelling[::-1], HIDDEN[::-1])[::-1]
    return text


def _without_beginnings(text: str, value: str, mark: str) -> str:
    """Replace a beginning of the value that an ellipsis follows, or that is long and not part of a path."""
    kept, head = "", value[:SHORTEST_CUT]
    while len(value) > SHORTEST_CUT and (start := text.find(head)) >= 0:
        length = SHORTEST_CUT
        while length < len(value) and text.startswith(value[length], start + length):
            length += 1
        cut = value[:length]
        before, text = text[:start], text[start + len(cut) :]
        is_long = len(cut) > _LONGEST_WORD and "/" not in value and _NAMES.isdisjoint((cut, cut[::-1]))
        kept += before + (mark if is_long or text.startswith(("…", "...")) else cut)
    return kept + text


def redacted_command(words: Sequence[str]) -> str:
    """Return a command line for a shell, without credentials."""
    shown: list[str] = []
    is_curl = any(os.path.basename(word) == "curl" for word in words)
    for previous, word in pairwise(("", *words)):
        name, value = _named_value(previous, word)
        if value and (_OPTION.fullmatch(name) or (is_secret_name(name) and _is_key(value))):
            shown.append(word.removesuffix(value) + HIDDEN)
        elif word in _KNOWN and previous in ("-p", "--pass", "--pwd"):
            shown.append(HIDDEN)
        elif previous == "-u" and not is_curl and re.fullmatch(rf"{_SCHEME}\S*", word, re.IGNORECASE):
            shown.append(redacted(f"-u {word}").removeprefix("-u "))
        elif previous in ("-u", "--user") and re.match(r"\D[\w.-]*:.", word):
            shown.append(f"{word.partition(':')[0]}:{HIDDEN}")
        else:
            shown.append(_without_keys(redacted(word), is_command=True))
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
    mark = found[2][0] if re.fullmatch(QUOTED, found[2]) else ""
    if re.fullmatch(f"{mark}(?:{_VARIABLE})?{mark}", found[2]):
        return found[0]
    return f"{found[1]}{mark}{HIDDEN}{mark}"


@lru_cache(maxsize=256)
def _whole(value: str) -> str:
    """Return the pattern of a value in any spelling. A word or number must stand alone."""
    pattern = "".join(map(_spellings, value))
    if len(value) <= _LONGEST_WORD and (value.isalpha() or value.isdigit()):  # also after a color code or an escape
        return rf"(?:(?<![\w./-])|(?<=\dm)|(?<=\\[nrt])|(?<=%27)){pattern}(?![\w/-]|\.\w|://)"
    return pattern


def _pattern(password: str) -> str:
    if password in _TABLES:
        return rf"(?:(?<=(?<!\S)-p)|(?<=(?<!\S)-p )){''.join(map(_spellings, password))}\b"
    pattern = _whole(password)
    # An error quotes only so many characters of a statement.
    cuts = (re.escape(password[:end]) for end in range(min(len(password) - 1, 200), SHORTEST_CUT - 1, -1))
    return "|".join([pattern, *(rf"(?<='){cut}(?![\w'])" for cut in cuts)])


def _spellings(character: str) -> str:
    if character.isascii() and character.isalnum():
        return character
    percent = "".join(f"%(?:25)?{byte:02x}" for byte in os.fsencode(character))
    plain = "[ +]" if character == " " else re.escape(character)
    spellings = rf"(?:(?i:{percent}|\\u{ord(character):04x}|&#?\w{{2,6}};)|(?:\\|%5C){{0,3}}{plain})"
    return spellings + "{1,2}" if character == "'" else spellings
