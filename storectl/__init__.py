"""The public Python API of storectl."""

__version__ = "1.3.0"
