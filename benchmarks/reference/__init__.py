"""A real ClickHouse 26.11 server, made from the embedded build in the chdb-core wheel.

The other modules run in the environment that `scripts/peers reference` makes, and import nothing of the project.
`benchmarks.reference_server` starts them. See docs/internals/simulation.md.
"""
