"""Chaos testing: injects faults into a store under load, and reports client errors and data loss."""
