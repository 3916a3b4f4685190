"""Read values from servers and from the user's files. Nothing here decides whether they are right."""
