"""The execution of each type of log entry."""
