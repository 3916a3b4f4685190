"""Execute tasks on this machine: one at a time, or in several processes."""
