"""What one run consisted of and left behind. The plan and the judge read only this."""
