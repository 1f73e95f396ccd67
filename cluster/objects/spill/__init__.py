"""Spill registers, which hold the old versions of a key that has too many for one record.

The key's own record always holds its newest versions, so a request for the current version never comes here. A write
that makes the record too large begins to move old versions out, and `registers` finishes that in the background. It
moves them back when the record has shrunk. A move takes several commits, and the key's record says how far it has
come, so any node can finish it.

`registers` also finds and changes a version wherever it is, and `listing` reads a key's versions across all of its
registers. Spill registers are found by order key, so `aliases` leads to that from the id that another store has given
to a version.
"""
