"""Wrap the ports of the model's servers, so that a trial sees and controls what the program causes."""
