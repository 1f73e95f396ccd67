"""Assigns partitions to drives, and forecasts the result. All of it is pure and deterministic.

`assignment.assign` works in three steps. `water_filling` computes the ideal share of each drive, `quotas` rounds the
shares to numbers of positions, and `placement` chooses the partitions that move. Every node must get the same result,
so loads are integers, floats are added by `math.fsum`, and nothing depends on the order of the drives or on hashes.
"""
