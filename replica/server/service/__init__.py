"""One server: its catalog, its tables and its Flight endpoint."""
