"""Finds the problems of a node's modules. `streams.monitoring.health` makes the verdict."""
