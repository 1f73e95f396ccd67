"""Finds out which members of the cluster are up, where they can be reached, and whether they have a newer layout.

The layout says who the members are. Nodes are added to it by cluster.node.join, and this package never changes it.
Everything here rides on one exchange, the ping that cluster.rpc.node sends to each peer:

- `monitor` runs one task for each peer, which decides when to ping it and when a ping has failed. When the peer goes
  down, it cancels the RPCs that wait for it.
- `detector` is the pure state behind that task: whether the peer is up, and for how long to wait for it. Its
  `is_offline` combines the views of all members.
- `gossip` fills each ping reply with this node's suspects, the addresses that it knows, and its layout if the peer's is
  older. It also handles the replies of the peers.
- `addresses` combines the addresses from the layout, from gossip and from the seeds. The transport asks it where to
  dial a peer, and whom to accept.

A peer that stops answering passes through three states. It is *down* after about two seconds, and requests stop waiting
for it. It is *suspect* after 30 seconds, which this node tells the others. It is *offline* once a majority suspects it,
and other nodes then take over its background work. Each judgment can be wrong, so no safety argument depends on them.
"""
