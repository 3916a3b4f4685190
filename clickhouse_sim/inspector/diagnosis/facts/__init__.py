"""What a snapshot proves about parts, disks and queues, before any conclusion."""
