"""The transport between nodes: authenticated connections, and the streams that carry RPCs over them.

`base` defines the interface, and `peer_transport` implements it with the other modules:

1. `dialling` and `acceptor` make a connection, over `quic` or over TCP. Both sides prove their identity by `tls`, and
   exchange a `greeting`. The client then shows that it is not a copy of its node (`claims`).
2. `mux` carries many streams over one connection, which is called a *link*. Two processes have one link for small
   RPCs, and another for shards.
3. `links` chooses the link for each new stream, and closes those that are redundant or make no `progress`.
4. Large shards bypass the multiplexer, on `dedicated` TCP connections that carry one RPC at a time.

`sockets` opens the peer port, and `slots` limits the handshakes of strangers. A node that has no certificate yet can
reach only the `join_channel`.
"""
