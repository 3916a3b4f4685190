"""Decide which task runs when. This code reaches time, load and processes only through `ports.py`."""
