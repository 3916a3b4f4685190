"""What a query sees of a server: its tables, system tables, clusters and functions such as hostName()."""
