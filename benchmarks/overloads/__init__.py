"""All features on the same nodes, while one of them is overloaded."""
