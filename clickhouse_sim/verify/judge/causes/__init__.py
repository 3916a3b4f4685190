"""Find the cause and the remedy of a run that has been judged. Nothing here can change a verdict."""
