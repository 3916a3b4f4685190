"""Faults that fire at exact points of an insert, in real processes and in simulated ones."""
