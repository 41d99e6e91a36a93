"""Channels and tasks that send, forward and receive state."""
