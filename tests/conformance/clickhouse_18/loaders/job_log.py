"""A safe loader that records each of its starts in a table."""

import uuid

from ch import insert, rows

job = uuid.uuid4().hex
insert("job_log", [{"run": job, "step": "started"}])
insert("events", rows(1, 2))
insert("job_log", [{"run": job, "step": "finished"}])
