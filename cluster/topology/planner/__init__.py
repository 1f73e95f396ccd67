"""Assigns partitions to drives, and forecasts the result. All of it is pure and deterministic.

The planner knows nothing of the layout: `cluster.topology.planning` translates it to the values in `model`, and back.
`domains` derives how many shards of a partition a machine or a zone may hold, and `spread` tightens these limits.

`assignment.assign` then works in three steps. `water_filling` computes the ideal share of each drive, `quotas` rounds
the shares to numbers of positions, and `placement` chooses the partitions that move. Every node must get the same
result, so loads are integers, and nothing depends on the order of the drives or on hashes.

`forecast` and `code_advice` answer the questions of operators about an assignment, and change nothing.
"""
