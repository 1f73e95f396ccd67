"""Runs a node in the place of MinIO: the command `server`, and the import of its volumes."""
