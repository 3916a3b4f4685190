"""ALTER TABLE statements that change a definition."""
