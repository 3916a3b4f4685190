"""Start the program and the commands that accompany it."""
