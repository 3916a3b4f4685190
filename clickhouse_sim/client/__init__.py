"""The client of a replica's Flight endpoint."""
