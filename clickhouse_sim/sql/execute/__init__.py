"""Run statements on a server. Start at `request.py`, which calls `dispatch.py`."""
