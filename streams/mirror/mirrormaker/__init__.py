"""Stands in for MirrorMaker 2: heartbeats, checkpoints, and taking over its offsets."""
