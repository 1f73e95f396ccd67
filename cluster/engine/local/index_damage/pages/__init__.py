"""Cuts damaged pages out of an SQLite index, so that the rest of it stays in service (ADR 84)."""
