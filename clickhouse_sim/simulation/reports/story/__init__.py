"""A recorded run as one HTML page, which steps through its frames above a timeline."""

from clickhouse_sim.simulation.reports.story.page import story_page

__all__ = ["story_page"]
