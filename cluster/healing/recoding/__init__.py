"""Rewrites the bodies whose erasure code is not the one that new bodies get (ADR 74).

`recoder` runs on every node. It scans the node's drives for rows with outdated bodies, and picks those for which the
node is responsible. For each of them, `bodies` stores a copy with the present code and makes the record refer to it.
The drives report how much is left, from which cluster.healing.rebalance.code_changes decides when the change is over.
"""
