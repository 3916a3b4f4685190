"""The protocols that ClickHouse clients use. The modules at this level are shared by all of them."""
