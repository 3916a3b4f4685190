"""Compare the tables of servers: their names, definitions and rows."""
