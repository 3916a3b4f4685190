"""Turn syntax trees into the steps that the dispatcher runs, by family of statements. Start at `parse.py`."""
