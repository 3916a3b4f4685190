"""The TCP server and its write-ahead log."""
