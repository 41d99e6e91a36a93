"""What state changes cost: on one node by kind, and for a fleet through two regions."""
