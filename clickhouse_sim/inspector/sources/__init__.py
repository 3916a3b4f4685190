"""Where the inspector gets its data: a coordinator, a file, and the system tables of servers."""
