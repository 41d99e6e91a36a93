"""Adapters of resource sharing: consensus keys, state and other regions."""
