"""`dwcp mirror promote`, and failback with `dwcp mirror reverse`."""
