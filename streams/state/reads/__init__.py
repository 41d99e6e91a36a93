"""What readers get of the entities, and when an answer is fresh enough for them."""
