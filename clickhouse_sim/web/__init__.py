"""What the pages of `chsim ui` and `chsim play` share: the loopback server, the colors and the drawing."""
