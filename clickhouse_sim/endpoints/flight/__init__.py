"""The endpoint of `chsim sql` and `chsim insert`. `client/script.py` has its protocol."""
