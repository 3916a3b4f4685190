"""Evaluate expressions over blocks with ClickHouse's result types and values.

Used for ORDER BY, PRIMARY KEY and PARTITION BY (`key`), defaults and constraints. Plain expressions are computed
with Arrow; all others go to the SQL engine.
"""
