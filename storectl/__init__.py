"""The public Python API of storectl."""

__version__ = "2.0.0.dev0"
