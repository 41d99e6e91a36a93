"""Credentials and SASL mechanisms."""
