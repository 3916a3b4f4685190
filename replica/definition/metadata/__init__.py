"""Table definitions and settings."""
