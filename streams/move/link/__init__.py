"""The way to the other node."""
