"""ACP, Adaptive Consensus Protocol: linearizable keys, locks and leader election over one log."""
