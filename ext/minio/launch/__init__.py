"""Translates the command line and the environment of `minio server` into the settings of a node."""
