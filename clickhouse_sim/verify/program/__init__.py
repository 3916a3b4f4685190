"""Run the user's program under a schedule, with its restarts, background processes and sources."""
