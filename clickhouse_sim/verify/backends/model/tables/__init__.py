"""Read the tables of the model."""
