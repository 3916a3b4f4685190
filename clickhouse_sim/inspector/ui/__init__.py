"""The read-only web page of `chsim ui`."""
