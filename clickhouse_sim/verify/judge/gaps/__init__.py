"""Find what the runs cannot show about a program. Each such gap prevents a pass."""
