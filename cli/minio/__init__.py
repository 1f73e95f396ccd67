"""Runs a node in the place of MinIO, and takes over the data that MinIO has left in its volumes.

`command` and `start` are `storectl server`. `volume_reader` understands MinIO's files, and `volume_import` serves them
to clients and moves them into the store. Both build on `cli.migrate`, which knows only an abstract source.
"""
