"""Rewrites the bodies whose erasure code is not the one that new bodies get (ADR 74)."""
