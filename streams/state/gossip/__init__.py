"""Carries each region's log to every other, directly or by neighbours: docs/deployment.md."""
