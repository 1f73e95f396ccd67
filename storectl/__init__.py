"""The public Python API of storectl."""

__version__ = "1.2.0"
