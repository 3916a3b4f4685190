"""Recognise a replica's writes to the coordinator by their content, so that both systems get the same fault.

A *point* names a write: its kind, as in `commit`; before it the table unless that is `t`, as in `u.commit`; and after
it the occurrence unless it is the first, as in `commit2`. A table's name is the last word of its ZooKeeper path.
"""

import re
import struct
from dataclasses import dataclass

_MULTI = 14
# The opcodes of ZooKeeper and of Keeper's extensions.
_VERBS = {1: "create", 15: "create", 502: "create", 2: "remove", 503: "remove", 505: "remove", 5: "set"}
_CHECKS = {13, 501}
_TABLE_NODE = re.compile(
    r"(?P<table>.*?)/(?P<node>(log|block_numbers|replicas|\w*blocks|deduplication_hashes|mutations|quorum"
    r"|alter_partition_version|metadata|columns)(/.*)?)"
)
# A write has the first kind whose patterns all match one of its steps.
KINDS = {
    "commit": ("create log/log-", r"create replicas/\w+/parts/"),  # a new part with its log entry
    "entry": ("create log/log-",),  # any other log entry
    "mutation": ("create mutations/",),
    "lock": (r"create block_numbers/[^/]+/block-",),  # allocates a block number
    "partition": ("create block_numbers/",),  # before a partition's first block number
    "unlock": ("remove block_numbers/",),
    "ids": (r"remove (\w*blocks|deduplication_hashes)/",),  # clears the block ids of a dropped range
    "version": ("set alter_partition_version",),
    "part": (r"create replicas/\w+/parts/",),  # registers a fetched, merged or mutated part
    "unregister": (r"remove replicas/\w+/parts/",),
    "apply": (r"set replicas/\w+/columns",),  # the replica has executed an ALTER
    "quorum": (r"\w+ quorum/",),
    "pull": (r"create replicas/\w+/queue/",),  # copies log entries to the queue
    "done": (r"remove replicas/\w+/queue/",),
    "pointer": (r"set replicas/\w+/mutation_pointer",),
    "times": (r"set replicas/\w+/\w+_insert_time",),
    "activate": (r"create replicas/\w+/is_active",),
    "other": (),
}
_POINT = re.compile(rf"(?:(\w+)\.)?({'|'.join(KINDS)})(\d*)")


@dataclass(frozen=True)
class Write:
    table_path: str
    kind: str

    @property
    def table(self):
        return self.table_path.rpartition("/")[2]


@dataclass(frozen=True)
class Point:
    table: str
    kind: str
    occurrence: int = 1

    @classmethod
    def parse(cls, name):
        found = _POINT.fullmatch(name)
        if not found:
            raise ValueError(f"{name} is not [TABLE.]KIND[OCCURRENCE]. The kinds are: {', '.join(KINDS)}.")
        return cls(found[1] or "t", found[2], int(found[3] or 1))

    def __str__(self):
        table = "" if self.table == "t" else f"{self.table}."
        occurrence = "" if self.occurrence == 1 else self.occurrence
        return f"{table}{self.kind}{occurrence}"


def write_in(request):
    """Return the write in a request's frame, or None if the request changes no node of a table."""
    nodes = [(verb, found) for verb, path in _steps(request) if (found := _TABLE_NODE.fullmatch(path))]
    if not nodes:
        return None
    steps = [f"{verb} {found['node']}" for verb, found in nodes]

    def has_step(pattern):
        return any(re.match(pattern, step) for step in steps)

    kind = next(kind for kind, patterns in KINDS.items() if all(map(has_step, patterns)))
    return Write(nodes[0][1]["table"], kind)


def _steps(request):
    """Yield the verb and the path of each change."""
    reader = _Reader(request, offset=8)  # after the length and the xid
    opcode = reader.number()
    if opcode in _VERBS:
        yield _VERBS[opcode], reader.string().decode()
    if opcode != _MULTI:
        return
    while (opcode := reader.number()) in _VERBS or opcode in _CHECKS:
        reader.skip(5)  # the rest of the step's header
        path, verb = reader.string().decode(), _VERBS.get(opcode)
        if verb in ("create", "set"):
            reader.string()  # the data
        if verb == "create":
            for _ in range(reader.number()):  # the ACL: permissions, scheme and id
                reader.number(), reader.string(), reader.string()
        reader.number()  # the flags or the version
        if verb:
            yield verb, path


class _Reader:
    def __init__(self, frame, offset):
        self._frame, self._offset = frame, offset

    def skip(self, size):
        self._offset += size
        return self._frame[self._offset - size : self._offset]

    def number(self):
        return struct.unpack(">i", self.skip(4))[0]

    def string(self):
        return self.skip(max(self.number(), 0))
