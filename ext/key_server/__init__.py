"""Keeps the wrapping key of the master key in Vault, OpenBao or AWS KMS."""
