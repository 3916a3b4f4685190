"""Pass the requests of a program to a server, or hold, fail or cut them. Each connection has a thread."""
