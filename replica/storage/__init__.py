"""Where parts are kept and how they travel, with the ports for time, disk and network."""
