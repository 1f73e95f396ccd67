"""A kind of drive that keeps its index and its shards in a PostgreSQL schema (ADR 51)."""
