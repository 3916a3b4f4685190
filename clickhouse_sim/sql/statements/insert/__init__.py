"""INSERT: its target, its settings and the source of its rows."""
