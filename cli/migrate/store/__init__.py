"""Backs up and restores a whole store, with all its accounts (ADR 121)."""
