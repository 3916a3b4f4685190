"""Render a report for a terminal, a browser or a CI system, and join the reports of `--split`."""
