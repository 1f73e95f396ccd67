"""Brings a store to the state that a file declares, and writes such files."""
