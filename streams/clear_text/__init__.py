"""Finds data that is readable although it should be encrypted or erased."""
