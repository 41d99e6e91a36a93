"""A node as a Faust worker: its app, driver and credentials."""
