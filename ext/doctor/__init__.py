"""The checks of `storectl doctor`, which each node runs on its own machine."""
