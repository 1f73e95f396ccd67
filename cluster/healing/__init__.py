"""Background work in bounded rounds: anti-entropy, shard repair, scrubbing, garbage collection and rebalancing."""
