"""The commands of `storectl`, one module for each group."""
