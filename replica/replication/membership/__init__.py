"""Creating, dropping and restoring a replica in the coordinator."""
