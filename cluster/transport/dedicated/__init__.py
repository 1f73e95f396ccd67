"""TCP connections that carry one RPC at a time, for the bytes of shards (ADR 32)."""
