"""How the records of `dwcp.merged` reach the watches with `from`; start with `feeds`."""
