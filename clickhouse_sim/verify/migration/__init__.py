"""Turn `--migration` into the schema that runs start from, and the statements that they apply."""
