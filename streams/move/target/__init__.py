"""The end at which a guest arrives."""
