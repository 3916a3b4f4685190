"""Simulation errors other than invariant violations."""


class NotARun(Exception):
    """A folder does not hold a recorded run that can be read."""


class ScenarioError(Exception):
    """A scenario that cannot be read or played; the message names the line."""


class WrongRows(Exception):
    """A scenario has lost or duplicated rows, and none of its lines expects that."""


class DidNotConverge(Exception):
    """Healed long ago, and the replicas still have work to do."""
