"""Entry points of the coordinator and replica processes."""
