"""The state of a settled table, without the values that two correct runs do not share.

Every such exclusion is in this module, with its reason.
"""

import json
import re
from itertools import groupby

_ROWS = "SELECT _part, * FROM {table} ORDER BY ALL"
# Whether DELETE empties a part whose rows are all masked depends on what its indexes can prove.
_PARTS = """
SELECT * FROM (
    SELECT name, if(name IN (SELECT _part FROM {table}), toString(rows), 'no visible row') FROM system.parts
    WHERE database = 'DB' AND table = '{table}' AND active
    UNION ALL
    SELECT {detached}, 'detached' FROM system.detached_parts WHERE database = 'DB' AND table = '{table}'
) ORDER BY ALL"""
_ID_DIRECTORIES = ("deduplication_hashes", "blocks", "async_blocks")

_MASKS = (
    (r"create.time: .*", "create_time: TIME"),
    (r"log_entry_id: .+", "log_entry_id: RANDOM"),
    # Any replica that has the source part may assign its mutation.
    (r"source replica: .*(?=\nblock_id: \nmutate\n)", "source replica: ANY"),
    # The model's parts have other files than ClickHouse's, and so other checksums.
    (r"\b[0-9A-F]{32}\b|(?<=_replace_from_)[0-9A-Fa-f]{32}", "CHECKSUM"),
)
# One statement writes these for several parts or partitions, in the order of a race or of a hash table.
_UNORDERED_TYPES = re.compile(r"\n(merge|mutate|drop|detach)\n")


def table_state(table, clients):
    """Yield each subject with its text. The table's path is /t/DB/NAME."""
    if not clients:
        return
    znodes = _children(clients[0], table, ("log", "mutations", *_ID_DIRECTORIES))
    entries = [value for _, value in znodes["log"]]
    # Of two detached parts with equal rows, a replica attaches the one that its directory lists first.
    # Only the reason and the partition in its name are compared then.
    has_attached = any("\nattach\n" in entry for entry in entries)
    detached = "extract(name, '^(?:[a-z]{4,}_)?[^_]+')" if has_attached else "name"
    for client in clients:
        yield f"rows of {table} on {client.name}", client.ask(_ROWS.format(table=table)).value
        yield f"parts of {table} on {client.name}", client.ask(_PARTS.format(table=table, detached=detached)).value
    yield f"log of {table}", _lines(_in_comparable_order(map(_masked, entries)))
    yield f"mutations of {table}", _lines(f"{name} {_masked(value)}" for name, value in znodes["mutations"])
    yield f"block ids of {table}", _lines(_block_ids(znodes, entries))


def _children(client, table, directories):
    """Return the names and values in each directory, in the order of their names."""
    children = {directory: [] for directory in directories}
    paths = ", ".join(f"'/t/DB/{table}/{directory}'" for directory in directories)
    answer = client.ask(
        f"SELECT path, name, value FROM system.zookeeper WHERE path IN ({paths}) FORMAT JSONCompactEachRow"
    )
    assert not answer.message, answer.message
    for path, name, value in sorted(map(json.loads, answer.value.splitlines())):
        children[path.rpartition("/")[2]].append((name, value))
    return children


def _masked(text):
    if "\nattach\n" in text:
        text = re.sub(r"block_id: .+", "block_id: CHECKSUM", text)
    for pattern, replacement in _MASKS:
        text = re.sub(pattern, replacement, text)
    return text


def _in_comparable_order(entries):
    for is_unordered, group in groupby(entries, _UNORDERED_TYPES.findall):
        run = list(group)
        yield from sorted(run) if is_unordered else run


def _block_ids(znodes, entries):
    """The id of an attached part is its checksum, so only its directory and its part are compared."""
    checksums = {re.search(r"block_id: (.*)", entry)[1] for entry in entries if "\nattach\n" in entry}
    return sorted(
        f"{part} {directory}/{'CHECKSUM' if name in checksums else _masked(name)}"
        for directory in _ID_DIRECTORIES
        for name, part in znodes[directory]
    )


def _lines(texts):
    return "\n".join(texts)
