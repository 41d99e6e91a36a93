"""How state reaches other regions; see docs/gossip.md."""
