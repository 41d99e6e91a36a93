"""Anti-entropy between regions, and state transfer for a region that the logs cannot catch up.

*Anti-entropy* compares entities with a peer and repairs them. Each heartbeat carries a *digest*:
the version vector and the fingerprint of each partition. Equal vectors with different fingerprints
start a comparison: `verifier`, `comparing`.

A *state transfer* copies a peer's entities: `transfer`. The taker joins them by version vector, so
a write that the giver has seen and no longer holds counts as removed. Residency complicates that:

- A withheld write looks removed. So absence counts only where the giver holds and gives
  everything: `share`.
- An entity mixes origins with different rules. Each part is filtered by its write: `filtering`.
- No giver may have all that the taker may hold. So a bucket keeps a vector for each key-space that
  differs: `crdt.coverage`.
- Rules change. So a region stores what was ever kept from it: `rulebook`, `federation.gaps`.
- A looser rule allows writes that the vector already covers. They are fetched by a `refill`.
- An origin may stop replicating. Its writes are left out of transfers and comparisons: `private`.
- The taker could pass on what it must keep. So it stores every origin's rules first: `taker`.
- An evicted origin's writes may be nowhere. The taker goes on once no possible holder offers more:
  `planning`.
"""
