"""ALTER, mutations and OPTIMIZE: statements that change an existing table."""
