"""ClickHouse's 128-bit SipHash."""
