"""The SQL engine's cache of tables, views and dictionaries, under their real names and definitions."""
