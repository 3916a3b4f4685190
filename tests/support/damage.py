"""Damaged copies of a small file."""


def every_damage(data):
    """Yield every truncation and every single bit flip."""
    for position, byte in enumerate(data):
        yield data[:position]
        for bit in range(8):
            yield data[:position] + bytes([byte ^ 1 << bit]) + data[position + 1 :]
