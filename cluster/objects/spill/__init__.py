"""Spill registers, which hold the old versions of a key that has too many for one record."""
