"""The rows of a query, as formatted text, Native blocks or Python values."""
