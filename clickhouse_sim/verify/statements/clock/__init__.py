"""Follow values from the clock of a server through the definitions of its tables and views."""
