"""How a simulation can end besides a broken property, and what is wrong with files that it is told to read."""


class NotARun(Exception):
    """A folder does not hold a recorded run that can be read."""


class ScenarioError(Exception):
    """A scenario that cannot be read or played; the message names the line."""


class DidNotConverge(Exception):
    """Healed long ago, and the replicas still have work to do."""
