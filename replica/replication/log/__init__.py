"""Copying the log to the queue, and executing the queue."""
