"""The replication queue and the choice of the next entry to execute."""
