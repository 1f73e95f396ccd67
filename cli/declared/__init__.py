"""Brings a store to the state that a file declares, and writes such files (ADR 41)."""
