"""Run the program under a schedule, with its restarts and background processes."""
