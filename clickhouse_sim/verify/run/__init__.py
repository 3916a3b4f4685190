"""One run: start the program, fire the faults of a schedule, and record its history."""
