"""Verdicts, run folders, timelines, batches, replay and shrinking."""
