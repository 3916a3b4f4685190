"""What each queue entry and mutation waits for."""
