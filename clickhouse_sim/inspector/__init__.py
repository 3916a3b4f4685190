"""Reading the znodes of a chsim or ClickHouse cluster."""
