"""The format names that `--format` accepts."""

PRETTY = "pretty"
JSONL = "jsonl"
FORMATS = (PRETTY, "vertical", "json", JSONL, "csv", "csv-safe", "tsv")
PROMETHEUS = "prometheus"
"""Only `check` has this one."""
