"""Writes server access logs into buckets (ADR 52)."""
