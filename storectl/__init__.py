"""The public Python API of storectl."""

from storectl._private import read_version

__version__ = read_version()
