"""Choose the runs of a verification, execute them, and repeat those that call for a variant."""
