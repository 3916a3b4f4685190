"""Choose the tables and columns to compare, and compare them."""
