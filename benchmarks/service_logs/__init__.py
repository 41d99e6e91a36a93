"""What a service log costs: for an append, and over years."""
