"""The functions of each variant, by subject. They read a `Search` and change nothing."""
