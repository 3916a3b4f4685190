"""The distributed DDL queue, through which ON CLUSTER statements reach the servers."""
