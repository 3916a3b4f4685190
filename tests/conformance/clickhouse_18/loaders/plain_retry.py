"""Retry each batch unchanged until it succeeds. Arguments are settings, as name=value."""

import sys

from ch import insert, retry, rows

settings = dict(argument.split("=") for argument in sys.argv[1:])
for batch in (rows(1, 2), rows(3, 4)):
    retry(lambda batch=batch: insert("events", batch, **settings))
