"""The list of steps with a sequence diagram, shared by the simulator and `chsim verify`."""
