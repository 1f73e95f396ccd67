"""Decides whether a drive is believed, from what the node's witnesses hold about it (ADR 18).

- `rule` has the entries and the verdict, as pure functions.
- `witnesses` collects the entries of one node, and stores them in its state directory.
- `drive_notes` stores them on a drive.
- `conversion` reads the files in which version 2.0 kept them.
"""
