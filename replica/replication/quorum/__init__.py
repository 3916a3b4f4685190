"""Quorum inserts: what the znodes hold, and who writes them when; one file an act."""
