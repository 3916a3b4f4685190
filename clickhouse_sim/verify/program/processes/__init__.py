"""Start, watch and end the processes of the user's program."""
