"""Running one seed of a plan."""
