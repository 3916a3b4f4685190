"""CREATE: tables, views, dictionaries, functions and access entities."""
