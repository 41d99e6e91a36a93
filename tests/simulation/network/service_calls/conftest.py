"""A federation in memory for each test."""

from tests.harness.service_federation import world

__all__ = ["world"]
