"""A running node: how it starts, joins a cluster, takes in drives, and stops."""
