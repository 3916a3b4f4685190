"""ON CLUSTER: put a statement into the DDL queue, and wait for the hosts."""
