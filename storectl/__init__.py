"""The public Python API of storectl."""
