"""The version of storectl. The build and `storectl.__version__` read this file, so it must import nothing."""

__version__ = "2.2.0.dev0"
