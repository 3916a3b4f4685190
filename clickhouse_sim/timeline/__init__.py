"""Descriptions of a run's steps, shared by the simulator, `--trace` and `chsim verify`."""
