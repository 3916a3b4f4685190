"""The formats that answers are printed in, by the names that `--format` takes."""

PRETTY = "pretty"
JSONL = "jsonl"
FORMATS = (PRETTY, "vertical", "json", JSONL, "csv", "csv-safe", "tsv")
