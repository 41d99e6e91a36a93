"""Receives other regions' records and appends them to `dwcp.replica.state`."""
