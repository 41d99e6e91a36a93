"""Sends our state topic to a peer, and forwards other regions' records."""
