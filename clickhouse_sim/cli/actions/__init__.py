"""Command bodies, imported only when a command runs."""
