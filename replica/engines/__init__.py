"""Table engines."""
