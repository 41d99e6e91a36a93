"""Adapters that look for clear text in entities and topics."""
