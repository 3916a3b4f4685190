"""The simulated cluster, its clients and the recording of a run."""
