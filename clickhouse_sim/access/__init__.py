"""Access control shared by the network listeners."""
