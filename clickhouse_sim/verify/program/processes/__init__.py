"""Wait for processes and stop them, and leave none behind."""
