"""Anti-entropy between regions, and state transfer for a region that the logs cannot catch up."""
