"""The ways in which a run is repeated. `variants.py` lists them, and each subject has a module."""
