"""Bootstrapping and joining a cluster: join tokens, the join protocol, and the first layout.

`first_start` drives a new node. With a token, its `client` asks the `server` of a seed for admission. With the cluster
secret, it first asks its seeds for their states (`survey`), and `discovery` decides whether it forms a cluster or joins
one. The first node of a cluster collects the others in `bootstrap`. Each way ends in an `admission.Admission`.

`member` runs the peer port of a node that has joined. `lost_volumes` and `rejoining` serve members that start without
their state directory or their drives.
"""
