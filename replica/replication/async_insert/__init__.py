"""Asynchronous inserts: small ones wait in memory for each other, and go into their table as one block.

ClickHouse: AsynchronousInsertQueue.cpp. `buffers` groups inserts and sets their deadlines, and `queue` flushes them.
"""
