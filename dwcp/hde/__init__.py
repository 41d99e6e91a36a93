"""Deprecated import path; the code is in `benchmarks.hde`."""
