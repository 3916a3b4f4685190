"""Read Distributed tables and cluster functions: choose the servers, and gather their rows."""
