"""Linearizable keys, locks and leader election over one log; see docs/state/consensus.md."""
