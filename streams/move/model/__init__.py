"""Decisions and formats of moves. Pure."""
