"""No retry: an error ends the process, and its scheduler runs it again from the start with a new load id."""

import uuid

from ch import insert

load = uuid.uuid4().hex
for batch in ((1, 2), (3, 4)):
    insert("events", [{"id": n, "name": load} for n in batch])
