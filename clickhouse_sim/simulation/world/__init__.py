"""Virtual time and simulated implementations of a replica's ports.

`tape` supplies random choices, `loop` schedules callbacks and `trace` hashes effects. `disk`, `network`, `transfer`,
`workers` and `clock` are the ports, which a `gate` disables at a crash. `world` starts, crashes and restarts
replicas. `events` is the vocabulary in which a run is recorded.
"""
