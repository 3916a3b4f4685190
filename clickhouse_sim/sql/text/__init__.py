"""SQL as text and as a syntax tree: tokens, scripts and names. Nothing here knows a server."""
