"""Carries each region's log to every other, directly or by neighbours: docs/state/federation.md."""
