"""ClickHouse's native TCP protocol (`TCPHandler.cpp`), as an adapter over `sql.request.run_request`."""
