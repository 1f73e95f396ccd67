"""Rebalancing: carries out layout changes, adds sets and spares, and moves data out of full sets."""
