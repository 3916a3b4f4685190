"""The insert path.

`sink` validates a block, `piece` splits it into one unnamed part per partition, and `commit` (replicated tables) or
`local_commit` makes each part active. Block numbers come from `replica.replication.keeper.block_number`.
"""
