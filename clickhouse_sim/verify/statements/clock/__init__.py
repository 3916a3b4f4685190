"""Find the partitions that a server computes from its clock, with the parser of the embedded engine."""
