"""A row-level reference model of mutations, and its feeds from the log and from a disk."""
