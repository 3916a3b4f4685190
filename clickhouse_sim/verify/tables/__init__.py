"""Read the final tables, and compare them with those of another run or with what the user states."""
