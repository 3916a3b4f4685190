"""SHOW, DESCRIBE, EXISTS and CHECK GRANT: questions about the catalog."""
