"""Reads MirrorMaker 2 configurations, translates them to ours, and runs them."""
