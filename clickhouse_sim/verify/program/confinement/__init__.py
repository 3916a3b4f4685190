"""Watch the system calls of the program's processes, so that they reach only what the user has named."""
