"""Give a run its verdict, and find the cause and the remedy."""
