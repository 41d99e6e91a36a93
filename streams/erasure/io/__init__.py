"""Stores requests to erase, passes them on, and carries them out."""
