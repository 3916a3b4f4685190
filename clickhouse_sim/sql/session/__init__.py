"""What a client has set: its database, settings and their constraints, and temporary tables."""
