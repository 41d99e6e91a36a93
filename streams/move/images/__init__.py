"""Copies a file, without the pages that the target has."""
