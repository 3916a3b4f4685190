"""Inserts through Distributed tables: sharding, the choice of a replica, and the send queues on disk."""
