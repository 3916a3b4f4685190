"""Replicas whose znodes and disks no longer belong together, and the ways back."""
