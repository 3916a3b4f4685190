"""Find what a query reads, and have the mirror hold that much."""
