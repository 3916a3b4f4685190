"""Fire the faults of a schedule: errors, lag, late requests and other clients. Both backends use this."""
