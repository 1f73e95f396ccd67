"""The checks of `storectl doctor`, which each node runs on its own machine.

`operation` asks all nodes, and compares their answers. `machine`, `mounts`, `disks` and `hardware` examine one node.
`policies` and `buckets` examine what the cluster has stored, and run only on the node that was asked.
"""
