"""Requests to a server, their results and errors."""
