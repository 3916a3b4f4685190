"""Pass the program's connections to other services through a relay, which counts their turns and makes them fail."""
