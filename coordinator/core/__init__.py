"""The coordinator's state machine, free of I/O."""
