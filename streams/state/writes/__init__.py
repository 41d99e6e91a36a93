"""Decides and appends the changes that services send to a node. `path` has the steps."""
