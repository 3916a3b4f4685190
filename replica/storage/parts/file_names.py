"""Name the folders of tables and parts below a server's root: `data/<database>/<table>/<part>/`.

Names are escaped as in ClickHouse, so that none can leave its folder. A part that is being written or deleted has a
`tmp` prefix, by which the next start recognizes and removes it.
"""

from __future__ import annotations

import re
from functools import lru_cache
from typing import TYPE_CHECKING

from replica.api.errors import BadArguments

if TYPE_CHECKING:  # it imports asyncio, which `chsim insert --create` does not need
    from replica.storage.runtime.environment import Disk

_LONGEST_STEP = 206  # as in ClickHouse: it leaves room for suffixes within the limit of a file name
_TO_ESCAPE = re.compile(rb"[^0-9A-Za-z_]")

INSERT_PREFIX = "tmp_insert_"
FETCH_PREFIX = "tmp-fetch_"
MERGE_PREFIX = "tmp_merge_"
MUTATION_PREFIX = "tmp_mut_"
DELETE_PREFIX = "tmp_delete_"
CLONE_PREFIX = "tmp_clone_"
DETACHED = "detached"
ATTACHING_PREFIX = "attaching_"
DELETING_PREFIX = "deleting_"
EMPTY_PREFIX = "tmp_empty_"


def escape_for_file_name(name: str) -> str:
    """Escape every byte other than ASCII letters, digits and `_` as `%XX` (escapeForFileName.cpp).

    The result is always a single, harmless component of a path. Raises BadArguments for an empty name.
    """
    if not name:
        raise BadArguments("a file name cannot be empty")
    return _TO_ESCAPE.sub(lambda byte: b"%%%02X" % byte[0][0], name.encode()).decode()


@lru_cache(maxsize=1024)
def table_folder(database: str, table: str) -> str:
    """Return the folder of a table's parts. Raises BadArguments for a name that is empty or too long."""
    steps = [escape_for_file_name(name) for name in (database, table)]
    for name, step in zip((database, table), steps, strict=True):
        if len(step) > _LONGEST_STEP:
            raise BadArguments(
                f"The name {name[:20]}… is too long: as a file name it has {len(step)} characters, and the limit is "
                f"{_LONGEST_STEP}"
            )
    return f"data/{steps[0]}/{steps[1]}"


async def make_durable_folder(disk: Disk, path: str) -> None:
    """Create the folder and its missing ancestors so that their names survive a crash."""
    await disk.make_folder(path)
    steps = path.split("/")
    for depth in range(len(steps)):
        await disk.fsync_folder("/".join(steps[:depth]))
