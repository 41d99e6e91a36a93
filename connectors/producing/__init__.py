"""The parts of `connectors.producer`: batching, deltas and resends."""
