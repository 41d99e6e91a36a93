"""The records of `dwcp.state`, `dwcp.replica.state` and `dwcp.deadletter`."""
