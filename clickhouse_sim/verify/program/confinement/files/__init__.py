"""Undo what the processes of a run do to the user's files."""
