"""Decoding and verification of request bodies."""
