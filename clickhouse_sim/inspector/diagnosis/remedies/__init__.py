"""The steps of remedies, their texts, and the safety rule that each must pass."""
