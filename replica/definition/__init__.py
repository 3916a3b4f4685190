"""What a table is: its statement, its settings and expressions, and the SQL engine that parses them."""
