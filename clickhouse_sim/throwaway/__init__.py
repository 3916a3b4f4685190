"""A cluster inside the calling process, for the pytest fixture and for verify."""
