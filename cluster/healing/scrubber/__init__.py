"""The scrubber, which reads and verifies all data of a drive within the scrub period.

`scan` does the reading, and `progress` decides without I/O how fast it must go. A corrupt shard goes into the drive's
repair queue, from which cluster.healing.repair rebuilds it.
"""
