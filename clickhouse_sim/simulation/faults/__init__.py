"""Fault injection: the kinds of faults, their selection for a run and their timing."""
