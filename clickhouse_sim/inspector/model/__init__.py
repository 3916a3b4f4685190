"""Tables, replicas and entries, decoded from a snapshot."""
