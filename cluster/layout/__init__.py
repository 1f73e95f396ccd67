"""The cluster layout, which says which drives hold each partition and which of them form a quorum. It does no I/O.

`document` defines the immutable `Layout`, from the nodes and drives of `members` and the partitions of `partitions`.
`validation` has the rules that every layout obeys, and `encoding` checks them whenever one is stored or received.
`quorum` computes the sizes of quorums, and `votes` applies them to a partition in whatever state it is. `names` gives
nodes the names that operators see, `levels` says which formats a cluster may use, and `forks` converts the layout of a
copied store. The rules by which one layout follows another are in `cluster.topology`.
"""
