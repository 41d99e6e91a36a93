"""Watches and live queries: from the applied changes, or resumably from `dwcp.merged`."""
