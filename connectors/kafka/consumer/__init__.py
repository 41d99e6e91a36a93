"""Fetches record batches and offsets."""
