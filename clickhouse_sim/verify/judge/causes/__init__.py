"""Find the cause and the remedy of a run that the oracle has judged. Nothing here can change a verdict."""
