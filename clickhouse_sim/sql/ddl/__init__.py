"""CREATE and DROP: from syntax trees to commands."""
