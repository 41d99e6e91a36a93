"""Finds entities by type, prefix and the values of their fields."""
