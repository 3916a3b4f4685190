"""Client and operator workloads, one per module."""
