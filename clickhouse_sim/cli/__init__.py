"""The `chsim` command line.

Modules in `commands` import nothing heavy, so `--help` is fast. Command bodies are in `actions` and are imported
when a command runs.
"""
