"""A region behind NAT, in network namespaces: its recovery from faults, and its backlog's rate."""
