"""Foundations for all parts of the store: errors, ids, clocks, the runtime interface, and task supervision."""
