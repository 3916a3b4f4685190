"""ALTER TABLE … MOVE PART … TO SHARD: its statements, and the task that drives a move through its states."""
