"""Refreshable materialized views: their schedule and its execution."""
