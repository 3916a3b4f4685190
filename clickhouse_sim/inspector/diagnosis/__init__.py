"""The causes that `chsim why` reports and the findings of `chsim check`. Pure functions of a snapshot."""
