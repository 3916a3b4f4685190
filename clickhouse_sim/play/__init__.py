"""`chsim play`: the page of a recording, and a server that turns the user's actions into lines of a scenario."""
