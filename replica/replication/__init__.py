"""The protocol of one table: the log, the queue, inserts, merges, mutations and recovery."""
