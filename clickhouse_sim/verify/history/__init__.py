"""What one run consisted of and left behind. The plan, the oracle and the explanation read only this."""
