"""Bodies that several versions share: deduplication, and copies that move no data (ADR 50)."""
