"""The HTML timeline of a run."""

from clickhouse_sim.simulation.reports.story.page import story_page

__all__ = ["story_page"]
