"""What spans shards and tables: Distributed tables, part moves, ON CLUSTER and Replicated databases."""
