"""Shard repair: rebuilds missing and corrupt shards, and reports data that is at risk or lost."""
