"""Record what a verification creates on a server, keep the program within it, and remove it."""
