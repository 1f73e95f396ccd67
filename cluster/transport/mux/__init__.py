"""Multiplexes many streams over one connection, with flow control for each."""
