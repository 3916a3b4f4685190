"""Access control and HTTP connection handling, shared by the network listeners."""
