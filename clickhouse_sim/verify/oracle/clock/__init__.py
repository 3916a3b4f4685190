"""Values that come from the clock and change too rarely for a run to wait."""
