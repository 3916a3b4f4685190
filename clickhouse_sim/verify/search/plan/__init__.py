"""Choose the cells to cover, and the runs that cover them. Nothing here starts a program or a server."""
