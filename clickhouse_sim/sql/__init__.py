"""SQL statements: parsed by the SQL engine, and run on replicas by one dispatcher."""
