"""How our commands call nodes. It is internal: programs use `dwcp_client`, or HTTP."""
