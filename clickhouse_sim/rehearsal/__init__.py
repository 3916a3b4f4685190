"""`chsim rehearse`: load a snapshot into the simulator and try a remedy there."""
