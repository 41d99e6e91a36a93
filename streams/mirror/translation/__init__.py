"""Translates offsets between a source partition and its mirror partition."""
