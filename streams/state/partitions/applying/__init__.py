"""Puts the records of an owned partition in order, and applies them to its entities."""
