"""`chsim verify`: run a program under faults and check that it stores each row exactly once."""
