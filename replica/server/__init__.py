"""One server: its table engines, its system tables and the service that runs them."""
