"""Check a migration's run without faults by four rules: what was true before it must stay true."""
