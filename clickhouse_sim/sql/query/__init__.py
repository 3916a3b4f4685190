"""Run a SELECT in the SQL engine over a snapshot of the tables that it reads."""
