"""Start a replica, recover it, and run the maintenance tasks that work beside its queue.

Read `restart.py` first: under each new session, it activates the replica and starts a replicated table's tasks.
"""
