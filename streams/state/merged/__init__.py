"""Publishes the entities to the compacted topic `dwcp.merged`."""
