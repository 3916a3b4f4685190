"""Warm starts: fork a Python program from an interpreter that has already imported its libraries."""
