"""The remedy for a migration: all changes that its files need, in SQL with their own names."""
