"""ClickHouse's HTTP interface (`HTTPHandler.cpp`), as an adapter over `sql.request.run_request`."""
